"""Importing this generates the package `tercet.queue.v1` in the current folder, as the guide does."""

import importlib
import os
import sys
from pathlib import Path

from grpc_tools import protoc

PROTO = Path(__file__).resolve().parents[2] / "proto"
CONTRACTS = [str(path) for path in PROTO.glob("tercet/queue/v1/*.proto")]
assert protoc.main(["protoc", f"-I{PROTO}", "--python_out=.", "--grpc_python_out=.", *CONTRACTS]) == 0
sys.path.insert(0, os.getcwd())
importlib.invalidate_caches()
