"""Runs a gRPC program without a network: fake_grpc.py PROGRAM < CONTRACTS_AS_JSON.

Replaces grpc and the modules that protoc generates, because grpcio is large and only the names in
a document go stale. Messages accept only the fields of their contract, methods only their request
type, and responses are filled with sample values.
"""

import json
import sys
import types
from functools import partial

CONTRACTS = json.load(sys.stdin)
SAMPLES = {"text": "127.0.0.1:1", "bytes": b"hello", "bool": True, "number": 0}


def sample(kind):
    """A sample value of a field type."""
    return SAMPLES[kind] if kind in SAMPLES else Message(kind)


def fits(value, kind):
    """Whether a value has the field type."""
    if kind in SAMPLES:
        return type(value) is type(SAMPLES[kind])
    return isinstance(value, Message) and value._kind == kind


class Message:
    """A message with sample values for unset fields. Own attributes start with an underscore."""

    def __init__(self, kind, **values):
        self._kind = kind
        for name, value in values.items():
            field_kind, is_list = self._field(name)
            if not all(fits(item, field_kind) for item in (value if is_list else [value])):
                raise TypeError(f"{kind}.{name} is {field_kind}, not {value!r}")
        self.__dict__.update(values)

    def _field(self, name):
        fields = CONTRACTS["messages"][self._kind]["fields"]
        if name not in fields:
            raise AttributeError(f"{self._kind} has no field {name}")
        return fields[name]

    def __getattr__(self, name):
        field_kind, is_list = self._field(name)
        return [sample(field_kind)] if is_list else sample(field_kind)


class Stub:
    """A service stub that ignores its channel."""

    def __init__(self, name, _channel):
        self._name = name

    def __getattr__(self, call):
        calls = CONTRACTS["services"][self._name]["calls"]
        if call not in calls:
            raise AttributeError(f"{self._name} has no call {call}")
        request_kind, response_kind = calls[call]

        def respond(request):
            if not fits(request, request_kind):
                raise TypeError(f"{self._name}.{call} takes {request_kind}, not {request!r}")
            return Message(response_kind)

        return respond


def module(name):
    """Registers an empty module and its parent packages."""
    if name not in sys.modules or name == "grpc":
        sys.modules[name] = types.ModuleType(name)
        package, _, last = name.rpartition(".")
        if package:
            setattr(module(package), last, sys.modules[name])
    return sys.modules[name]


def main():
    """Creates the fake modules and runs the program."""
    grpc = module("grpc")
    grpc.insecure_channel, grpc.RpcError = str, type("RpcError", (Exception,), {})
    for kind, message in CONTRACTS["messages"].items():
        setattr(module(message["module"]), kind.rpartition(".")[2], partial(Message, kind))
    for name, service in CONTRACTS["services"].items():
        setattr(module(service["module"]), name.rpartition(".")[2] + "Stub", partial(Stub, name))
    with open(sys.argv[1], encoding="utf-8") as program:
        exec(compile(program.read(), sys.argv[1], "exec"), {"__name__": "__main__"})


if __name__ == "__main__":
    main()
