"""Print the public names of the Python client in the directory sys.argv[1], one fact per line."""

import dis
import importlib
import inspect
import sys
import typing
from inspect import Parameter

MODULES = "chorale", "chorale.aio", "chorale.testing"
# Programs call these classes. They get instances of the others from the package.
CONSTRUCTED = "chorale.Header", "chorale.Message", "chorale.Unchanged", "chorale.testing.Cluster"
PROTOCOLS = [f"__{name}__" for name in "aenter aexit aiter anext enter exit iter next str".split()]
POSITIONAL = Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD


def function(name, f):
    print(name, "is a coroutine" if inspect.iscoroutinefunction(f) else "is a function")
    parameters = [p for p in inspect.signature(f).parameters.values() if p.name != "self"]
    for position, p in enumerate(parameters):
        if p.kind in POSITIONAL:
            print(name, "takes", p.name, "at position", position)
        if p.kind in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY):
            print(name, "takes the keyword", p.name)
        if p.kind == Parameter.VAR_POSITIONAL:
            print(name, "takes *args from position", position)
        if p.kind == Parameter.VAR_KEYWORD:
            print(name, "takes **kwargs")
        if typing.get_origin(p.annotation) is typing.Unpack:
            for key in inspect.get_annotations(*typing.get_args(p.annotation)):
                print(name, "takes the keyword", key)
    named = [p for p in parameters if p.kind not in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)]
    # This is one line, so that an addition changes it.
    print(name, "requires", sorted(p.name for p in named if p.default is Parameter.empty))


def members(name, cls):
    if typing.is_typeddict(cls):
        for key in inspect.get_annotations(cls):
            print(name, "has the key", key)
        print(name, "requires", sorted(cls.__required_keys__))
        return
    if name in CONSTRUCTED:
        function(name + "()", cls)
    for base in cls.__mro__:
        ours = base.__module__.startswith("chorale")
        if base not in (cls, object) and (not ours or base is getattr(sys.modules["chorale"], base.__name__, None)):
            print(name, "is a", base.__name__)
        if not ours:
            continue
        attributes = [*vars(base), *inspect.get_annotations(base)]
        if code := getattr(vars(base).get("__init__"), "__code__", None):  # it sets self.NAME
            attributes += [i.argval for i in dis.get_instructions(code) if i.opname == "STORE_ATTR"]
        for attribute in attributes:
            value, public = getattr(cls, attribute, None), not attribute.startswith("_")
            if public and (inspect.isfunction(value) or inspect.ismethod(value)):
                function(f"{name}.{attribute}", value)
            elif public or attribute in PROTOCOLS:
                print(f"{name}.{attribute}")


sys.path.insert(0, sys.argv[1])
for module in map(importlib.import_module, MODULES):
    for public in module.__all__:
        value, name = getattr(module, public), f"{module.__name__}.{public}"
        print(name)
        if inspect.isfunction(value):
            function(name, value)
        elif inspect.isclass(value) and value.__module__.startswith("chorale"):
            members(name, value)
