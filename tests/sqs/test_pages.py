"""Follows README.md and each page of the site from top to bottom, as a new user does.

    test_pages.py [PAGE...]

Each page gets an empty folder, free ports in place of those that it names, and a new `tercet dev`
unless it starts a server itself. TERCET_PROGRAM is the path of `tercet`. NODE_MODULES names other
packages of npm than those of the tests.

| block | what happens |
|---|---|
| after "as `NAME.EXT`:" | It is saved under that name. |
| `python` | It runs, with the variables of the blocks before it. |
| `sh` | It runs and must succeed. What it exports stays set. |
| `console` | Its commands run, and must print the other lines in order, apart from ids, numbers and `…`. |

A comment `<!-- not run: REASON -->` before a block leaves it out, and so does
`<!-- quoted from: FILE -->`. `<!-- page run by: FILE -->` leaves
the page to that test, which may name it here. docs/reference is generated from the code, and is not followed.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent))
from ports import reserve_ports  # noqa: E402

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_S = 60
LOG_TAIL_LINES = 15
BLOCK = re.compile(
    r"(?P<marker><!-- (?:not run|quoted from): \w[^>]*-->\s+)?(?:as\s`(?P<file>[\w.-]+\.\w+)`:\s+)?"
    r"^(?P<indent> *)```(?P<language>[\w,]*)\n(?P<text>.*?)^ *```",
    re.DOTALL | re.MULTILINE,
)
UUID = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
# The ports of `tercet dev`, and those of `tercet dev up --app --base-port 7100`.
PORTS = [*range(7100, 7120), 7301, 7443, 9324]
# A reader leaves `tercet dev` running in another terminal, until the next server takes its place.
PRELUDE = """
tercet() {
    if [[ $1 == dev && ($# == 1 || $2 == -* || $2 == up) && -e $STATE/server ]]; then
        kill "$(<"$STATE/server")"
        until grep -qs ^Ended "$STATE/log"; do sleep 0.05; done
        rm "$STATE"/{server,log,contexts}
    fi
    if [[ $1 == dev && ($2 == advance || $2 == reset) ]]; then
        set -- "$@" --endpoint-url "$DEV_HTTP"
    fi
    if [[ $1 != dev || ($# != 1 && $2 != -*) ]]; then
        command tercet "$@"
        return
    fi
    (
        "$TERCET_PROGRAM" "$@" $DEV_PORTS &
        echo $! >"$STATE/server"
        wait || true
        echo Ended
    ) >"$STATE/log" 2>&1 &
    until grep -qsE '^(Ready|Ended|\\{)' "$STATE/log"; do sleep 0.05; done
    cat "$STATE/log"
    if grep -q ^Ended "$STATE/log"; then return 1; fi
    command tercet context set page --server "$DEV_GRPC" >/dev/null
    command tercet context use page >/dev/null
}
celery() { python -m celery "$@"; }
"""
EPILOGUE = """
status=$?
env -0 >"$STATE/environment"
exit $status
"""


def pattern_of(line):
    """Matches a line with other ids, numbers and spaces. `…` stands for any text."""
    parts = re.split(rf"({UUID}|\d[\d.e-]*\d|\d|\s+)", line.strip())
    general = lambda part: r"\s+" if part.isspace() else r"[\da-f.-]+"
    pattern = "".join(general(part) if n % 2 else re.escape(part) for n, part in enumerate(parts))
    return pattern.replace(r"…\s+", "…").replace(r"\s+…", "…").replace("…", r"[^\n]*")


def free_ports():
    """Maps PORTS to consecutive free ports."""
    return dict(zip(PORTS, reserve_ports(len(PORTS))))


class Reader:
    """Follows one page. It changes the folder and the environment of its process."""

    def __init__(self, state):
        self.state, self.ports, self.variables, self.ids = state, free_ports(), {}, {}
        (state / "work").mkdir()
        os.chdir(state / "work")
        Path("proto").symlink_to(ROOT / "proto")
        Path("node_modules").symlink_to(os.environ.get("NODE_MODULES", ROOT / "tests/node_modules"))
        sys.path.insert(0, os.getcwd())
        program = os.environ["TERCET_PROGRAM"]
        for name in [name for name in os.environ if name.startswith(("AWS_", "TERCET_"))]:
            del os.environ[name]
        folders = [Path(program).parent, Path(sys.executable).parent, os.environ["PATH"]]
        os.environ.update(
            PATH=":".join(map(str, folders)),
            STATE=str(state),
            TERCET_PROGRAM=program,
            TERCET_CONTEXTS=str(state / "contexts"),
            DEV_PORTS=self.localize("--port 9324 --grpc-port 7101 --tcp-port 7301"),
            DEV_HTTP=self.localize("http://127.0.0.1:9324"),
            DEV_GRPC=self.localize("127.0.0.1:7101"),
            AWS_CONFIG_FILE=os.devnull,
            no_proxy="127.0.0.1,localhost",
        )

    def localize(self, text):
        text = re.sub(UUID, lambda found: self.ids.get(found[0], found[0]), text)
        port = lambda found: str(self.ports.get(int(found[0]), found[0]))
        return re.sub(r'(?:(?<=:)|(?<=port )|(?<=", ))\d{4}\b', port, text)

    def follow(self, page):
        blocks = blocks_of(page)
        if "clients.md#environment" in page:
            self.shell(self.localize(blocks_of(read("docs/develop/clients.md"))[0]["text"]))
        if not any(re.search(r"^(\$ )?tercet dev\b", block["text"], re.M) for block in blocks):
            self.shell("tercet dev")
        for block in blocks:
            text = re.sub(f"(?m)^{block['indent']}", "", block["text"])
            if block["file"]:
                Path(block["file"]).write_text(self.localize(text))
            elif block["language"] == "python":
                exec(self.localize(text), self.variables)
            elif block["language"] == "sh":
                self.shell(self.localize(text))
            else:
                for step in re.split(r"^(?:\$ |\A)", text, flags=re.MULTILINE):
                    command, *expected = step.replace("\\\n", "").strip().split("\n")
                    self.check_output(self.localize(command), expected)

    def shell(self, script, until=None):
        """Returns the output. With `until`, does not wait for the end, but for that pattern."""
        with tempfile.NamedTemporaryFile(dir=self.state) as log:
            arguments = ["bash", "-eo", "pipefail", "-c", PRELUDE + script + EPILOGUE]
            process = subprocess.Popen(arguments, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            output, deadline = Path(log.name).read_text, time.monotonic() + DEADLINE_S
            while process.poll() is None and time.monotonic() < deadline:
                if until and until.search(output()):
                    return output()
                time.sleep(0.02)
            assert process.poll() == 0, f"{script}\n{output()}"
            variables = (self.state / "environment").read_text().split("\0")[:-1]
            os.environ.update(variable.split("=", 1) for variable in variables)
            return output()

    def check_output(self, command, expected):
        """Also learns which real id each id of the page stands for."""
        pattern = re.compile(".*?".join(map(pattern_of, expected)), re.DOTALL)
        output = self.shell(command, until=pattern if re.search(" worker |tercet run ", command) else None)
        found = pattern.search(output)
        assert found, f"{command}\n{output}"
        for line in expected:
            printed = re.search(pattern_of(line), found[0])[0]
            for example, real in zip(re.findall(UUID, line), re.findall(UUID, printed)):
                self.ids.setdefault(example, real)


def read(path):
    return (ROOT / path).read_text()


def is_run_elsewhere(page):
    other_test = re.search(r"<!-- page run by: (\S+) -->", page)
    assert not other_test or (ROOT / other_test[1]).exists(), other_test[0]
    return bool(other_test)


def blocks_of(page):
    """The blocks to run or to save."""
    is_wanted = lambda block: block["file"] or block["language"] in ("python", "sh", "console")
    return [block for block in BLOCK.finditer(page) if is_wanted(block) and not block["marker"]]


def node_logs(state):
    """The last lines of each node's log. A client's error seldom says why a cluster has failed it."""
    lines = []
    for log in sorted(Path(state).glob("work/*/*.log")):
        lines.append(f"--- {log.name}")
        lines += log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
    return "\n".join(lines)


def succeeds(path):
    """Follows a page in a process group of its own, and then ends all that the page has started."""
    began = time.monotonic()
    with tempfile.TemporaryDirectory() as state, tempfile.TemporaryFile("w+") as log:
        arguments = [sys.executable, __file__, "--follow", path, state]
        reader = subprocess.Popen(arguments, stdout=log, stderr=log, start_new_session=True)
        with contextlib.suppress(subprocess.TimeoutExpired):
            reader.wait(3 * DEADLINE_S)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(reader.pid, signal.SIGTERM)
        logs_before_stop = node_logs(state)
        for file in Path(state).glob("work/*/cluster.json"):
            down = [os.environ["TERCET_PROGRAM"], "dev", "down", "--dir", file.parent]
            subprocess.run(down, stdout=log, stderr=log)
        log.seek(0)
        result = "ok" if reader.wait() == 0 else f"FAILED\n{logs_before_stop}\n{log.read()}"
    print(f"{path}, {time.monotonic() - began:.1f} s: {result}", file=sys.stderr)
    return result == "ok"


def main(paths):
    if not paths:
        site = re.findall(r"\]\((?!reference/)(\S+\.md)\)", read("docs/SUMMARY.md"))
        paths = ["README.md", *(f"docs/{path}" for path in site)]
        paths = [path for path in paths if blocks_of(read(path)) and not is_run_elsewhere(read(path))]
        assert len(paths) > 15, f"only these pages have blocks: {paths}"
    # The SDK of CMQ has an environment of its own.
    cmq = Path(subprocess.check_output(ROOT / "tests/cmq/venv", text=True).strip())
    os.environ["CMQ_PACKAGES"] = str(next(cmq.parents[1].glob("lib/*/site-packages")))
    with ThreadPoolExecutor(2) as pool:
        return all(list(pool.map(succeeds, paths)))


if __name__ == "__main__":
    if sys.argv[1:2] == ["--follow"]:
        sys.path.append(os.environ["CMQ_PACKAGES"])
        Reader(Path(sys.argv[3])).follow(read(sys.argv[2]))
    else:
        sys.exit(not main(sys.argv[1:]))
