"""A real etcd and API server of Kubernetes from conda-forge, in Linux namespaces that have only a loopback interface."""

import fcntl
import json
import os
import pathlib
import secrets
import socket
import struct
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
KUBERNETES = ["kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "etcd=3.4.16"]
EXIT_SKIPPED = 77
# Set in the namespaces.
WORK_VARIABLE = "KUBERNETES_TEST_DIR"


def run(*command, **options):
    """Runs a command, and returns its output."""
    done = subprocess.run(command, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}"
    return done.stdout


def wait_for(what, condition, seconds=120):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.2)


def start(work, *command):
    """Starts a server. It ends with the namespaces."""
    with open(work / f"{command[0]}.log", "ab") as log:
        return subprocess.Popen(command, stdout=log, stderr=log)


def start_api_server(work, issuer):
    """Returns its URL, the file of its certificate authority, and the administrator's token. kubectl uses them."""
    token = secrets.token_hex(16)
    (work / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", work / "accounts.key", "2048")
    etcd, server, authority = "http://127.0.0.1:2379", "https://127.0.0.1:6443", work / "api/apiserver.crt"
    start(work, "etcd", f"--data-dir={work}/etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}",
          "--listen-peer-urls=http://127.0.0.1:2380")
    start(work, "kube-apiserver", f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
          "--endpoint-reconciler-type=none", f"--cert-dir={work}/api", f"--token-auth-file={work}/tokens",
          "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/24", f"--service-account-issuer={issuer}",
          f"--service-account-key-file={work}/accounts.key", f"--service-account-signing-key-file={work}/accounts.key",
          "--disable-admission-plugins=TaintNodesByCondition")
    config = work / "kubeconfig"
    os.environ["KUBECONFIG"] = str(config)
    config.write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": server, "certificate-authority": str(authority)}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    }))
    wait_for("the API server", lambda: subprocess.run(["kubectl", "get", "--raw=/readyz"], capture_output=True).returncode == 0)
    return server, authority, token


def run_isolated(test, arguments, programs, packages):
    """Runs this script again with `arguments` in new namespaces, where it calls `test` with an empty folder.

    The PATH there begins with the folder `programs` and those of the conda `packages`. Returns the exit code.
    """
    if WORK_VARIABLE in os.environ:
        work = pathlib.Path(os.environ[WORK_VARIABLE])
        # Brings the loopback interface up: SIOCSIFFLAGS with IFF_UP.
        with socket.socket() as any_socket:
            fcntl.ioctl(any_socket, 0x8914, struct.pack("16sh22x", b"lo", 1))
        (work / "hosts").write_text("127.0.0.1 localhost\n")
        run("mount", "--bind", work / "hosts", "/etc/hosts")
        return test(work)
    # When the first process of the namespaces ends, the kernel ends all others.
    unshare = ["unshare", "--map-root-user", "--mount", "--net", "--pid", "--mount-proc", "--fork", "--kill-child"]
    probe = f"{' '.join(unshare)} true && command -v micromamba mamba conda"
    if subprocess.run(["bash", "-c", probe], stdout=subprocess.DEVNULL).returncode != 0:
        print("skipped: the test needs conda, and Linux namespaces", file=sys.stderr)
        return EXIT_SKIPPED
    install = 'set -e; source cluster/setup.sh; for package; do install_from_conda "$package"; done'
    folders = subprocess.check_output(["bash", "-c", install, "install", *packages], cwd=ROOT, text=True).splitlines()
    path = os.pathsep.join([programs, *(f"{folder}/bin" for folder in folders), os.environ["PATH"]])
    with tempfile.TemporaryDirectory(prefix="tercet-kubernetes-") as work:
        environment = {"PATH": path, "HOME": work, WORK_VARIABLE: work}
        command = [*unshare, sys.executable, os.path.abspath(sys.argv[0]), *arguments]
        done = subprocess.run(command, env=environment, stderr=subprocess.PIPE, text=True)
        for log in sorted(pathlib.Path(work).glob("*.log")) if done.returncode else []:
            lines = [line[:250] for line in log.read_text(errors="replace").splitlines()[-8:]]
            print(f"--- {log.name}", *lines, sep="\n", file=sys.stderr)
        # The failure comes last, where one looks first.
        print(done.stderr, end="", file=sys.stderr)
        return done.returncode
