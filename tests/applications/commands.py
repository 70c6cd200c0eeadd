"""The commands that start the programs in this folder.

The arguments of each test are the folders of ./build and of tests/examples/build that this machine can make.
"""

import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
FOLDERS = [Path(argument) for argument in sys.argv[1:]]
BUILT = {folder.name: folder for folder in FOLDERS if folder.parent.name == "applications"}
EXAMPLES = [folder for folder in FOLDERS if folder.parent.name == "examples"]


def java(name):
    target = BUILT["java"] / "target"
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{target}/classes:{target}/dependency/*", f"shop.{name}"]


def senders():
    """The sender of each SDK, by its name."""
    commands = {"python": [sys.executable, HERE / "python/sender.py"], "node": ["node", HERE / "node/sender.mjs"]}
    if "go" in BUILT:
        commands["go"] = [BUILT["go"] / "bin/sender"]
    if "java" in BUILT:
        commands |= {"java": java("Sender"), "java-v1": java("SenderV1")}
    return commands
