"""Follows each guide in docs/guides from top to bottom, against `tercet dev`.

| block | what happens |
|---|---|
| `python` | It runs, with the variables of the blocks before it. After "as `NAME.py`:" it is saved instead. |
| `sh` | It runs and must succeed. |
| `console` | Its commands run, and must print the other lines in order, apart from ids, times and numbers. |

The environment has the usual AWS_* variables, TERCET_PROGRAM and the server's GRPC_ADDRESS.
"""

import os
import re
import subprocess
import sys
import time
import unittest
from pathlib import Path

from support import DEADLINE_S, ENDPOINT

GUIDES = Path(__file__).parents[2] / "docs" / "guides"
BLOCK = re.compile(r"(?:as `(\w+\.\w+)`:\s+)?^```(\w+)\n(.*?)^```", re.DOTALL | re.MULTILINE)
UUID = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
PROGRAMS = f"""
    tercet() {{ "$TERCET_PROGRAM" "$@" --server "$GRPC_ADDRESS"; }}
    celery() {{ exec "{sys.executable}" -m celery "$@"; }}
"""


def pattern_of(line):
    """Matches a line with other ids, numbers and spaces."""
    parts = re.split(rf"({UUID}|\d[\d.e-]*\d|\d|\s+)", line.strip())
    general = lambda part: r"\s+" if part.isspace() else r"[\da-f.-]+"
    return "".join(general(part) if n % 2 else re.escape(part) for n, part in enumerate(parts))


class Guides(unittest.TestCase):
    def follow(self, guide):
        self.variables, self.ids = {}, {}
        blocks = BLOCK.findall((GUIDES / guide).read_text())
        self.assertTrue(blocks)
        for file, language, text in blocks:
            text = text.replace("localhost:9324", ENDPOINT.removeprefix("http://"))
            if file:
                Path(file).write_text(text)
            elif language == "python":
                exec(text, self.variables)
            elif language == "sh":
                self.shell(text)
            else:
                self.assertEqual(language, "console")
                for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
                    command, *expected = step.replace("\\\n", "").strip().split("\n")
                    self.check_output(command, expected)

    def start(self, script, **options):
        script = re.sub(UUID, lambda found: self.ids.get(found[0], found[0]), script)
        return subprocess.Popen(["bash", "-ec", PROGRAMS + script], stderr=subprocess.STDOUT, **options)

    def shell(self, script):
        process = self.start(script, stdout=subprocess.PIPE, text=True)
        output = process.communicate(timeout=DEADLINE_S)[0]
        self.assertEqual(process.returncode, 0, f"{script}\n{output}")
        return output

    def check_output(self, command, expected):
        """Also learns which real id each id of the guide stands for."""
        pattern = re.compile(".*?".join(map(pattern_of, expected)), re.DOTALL)
        if command.startswith("celery "):
            output = self.run_worker(command, pattern)
        else:
            output = self.shell(command)
        found = pattern.search(output)
        self.assertTrue(found, f"{command}\n{output}")
        for line in expected:
            printed = re.search(pattern_of(line), found[0])[0]
            for example, real in zip(re.findall(UUID, line), re.findall(UUID, printed)):
                self.ids.setdefault(example, real)

    def run_worker(self, command, pattern):
        """Ends the worker when it has printed the pattern."""
        log, deadline = Path("worker.log"), time.monotonic() + DEADLINE_S
        with log.open("w") as file:
            worker = self.start(command, stdout=file)
        while not pattern.search(log.read_text()) and time.monotonic() < deadline:
            time.sleep(0.1)
        worker.terminate()
        worker.wait(DEADLINE_S)
        return log.read_text()

    def test_guides(self):
        for guide in sorted(os.listdir(GUIDES)):
            with self.subTest(guide):
                self.follow(guide)


if __name__ == "__main__":
    unittest.main()
