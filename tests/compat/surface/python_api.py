# SPDX-License-Identifier: BSD-3-Clause
"""Facts about Python names and signatures.

Public are the names in `copygate.__all__`, those in the stub of `gateway.core`, the exceptions of
`gateway.errors`, and the path of the nbdkit plugin. Everything else can change in any release.
"""

import annotationlib
import ast
import dataclasses
import enum
import functools
import importlib
import inspect
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import copygate
from compat.surface.values import describe

import gateway
from gateway import core, errors

_PACKAGE = Path(gateway.__file__).parent
_PROTOCOLS = re.compile(r"__(a?enter|a?exit|a?iter|a?next|call|len|getitem|contains)__")
_Parameter = inspect.Parameter
# An annotation may name what only the type checker imports.
_UNRESOLVED = annotationlib.Format.FORWARDREF


def facts() -> Iterator[str]:
    """The facts of the installed package."""
    public = {
        copygate: copygate.__all__,
        core: _defined_names(_parse(core.__name__)),
        errors: [name for name in vars(errors) if name.endswith("Error")],
    }
    for module, names in public.items():
        yield f"python {module.__name__}"
        for name in names:
            yield from _member(f"python {module.__name__}.{name}", getattr(module, name))
    if (_PACKAGE / "nbd/plugin.py").exists():  # only nbdkit can import it
        yield "python gateway.nbd.plugin"


@functools.cache
def _parse(module: str) -> ast.Module:
    """The source of a module, or the stub of a compiled one."""
    path = _PACKAGE.parent / module.replace(".", "/")
    candidates = (path / "__init__.py", path.with_suffix(".py"), path.with_suffix(".pyi"))
    return ast.parse(next(file for file in candidates if file.exists()).read_text())


def _defined_names(tree: ast.Module) -> set[str]:
    names = set()
    for node in tree.body:
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                names.add(node.name)
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                names.add(name)
            case ast.TypeAlias(name=ast.Name(id=name)):
                names.add(name)
    return {name for name in names if name[0] != "_"}


def _member(subject: str, value: object) -> Iterator[str]:
    yield subject
    if inspect.isclass(value) and _is_ours(value):
        yield from _class(subject, value)
    elif inspect.isroutine(value):
        yield from _function(subject, value)


def _is_ours(cls: type) -> bool:
    return cls.__module__.startswith("gateway.") and not cls.__module__.startswith("gateway.proto")


def _class(subject: str, cls: Any) -> Iterator[str]:
    for base in cls.__mro__[1:]:
        is_named = base.__name__[0] != "_" and base.__name__ != cls.__name__
        if is_named and (_is_ours(base) or base in (Exception, tuple, int, str)):
            yield f"{subject} is a {base.__name__}"
    if issubclass(cls, enum.Enum):
        yield from (f"{subject}.{item.name} value = {describe(item.value)}" for item in cls)
        return
    if hasattr(cls, "_fields"):
        yield f"{subject} tuple length = {len(cls._fields)}"
        yield from (f"{subject}.{name} index = {i}" for i, name in enumerate(cls._fields))
    yield from _constructor(subject, cls)
    for name in _attribute_names(cls):
        yield f"{subject}.{name}"
        value = inspect.getattr_static(cls, name, None)
        if isinstance(value, staticmethod | classmethod):
            yield from _function(f"{subject}.{name}", getattr(cls, name))
        elif callable(value) and inspect.isroutine(value) and not _PROTOCOLS.fullmatch(name):
            yield from _function(f"{subject}.{name}", value, skip=1)


def _attribute_names(cls: Any) -> set[str]:
    names = {f.name for f in dataclasses.fields(cls)} if dataclasses.is_dataclass(cls) else set()
    for base in filter(_is_ours, cls.__mro__):
        names |= set(vars(base)) | set(annotationlib.get_annotations(base, format=_UNRESOLVED))
        for node in ast.walk(_class_source(base) or ast.Pass()):
            match node:
                case ast.Attribute(value=ast.Name(id="self"), ctx=ast.Store()):
                    names.add(node.attr)
    return {name for name in names if name[0] != "_" or _PROTOCOLS.fullmatch(name)}


def _class_source(cls: type) -> ast.ClassDef | None:
    classes = (node for node in _parse(cls.__module__).body if isinstance(node, ast.ClassDef))
    return next((node for node in classes if node.name == cls.__name__), None)


def _constructor(subject: str, cls: Any) -> Iterator[str]:
    for base in filter(_is_ours, cls.__mro__):
        for name in ("__init__", "__new__"):
            if getattr(base, "_is_protocol", False):
                continue
            method = getattr(base, name) if name in vars(base) else None
            # A compiled constructor, or one that forwards its arguments, is described by the stub.
            if not hasattr(method, "__code__") or _forwards(method):
                method = _declared_method(cls, name) or method
            if hasattr(method, "__code__"):
                yield from _function(subject, method, skip=1)
                return


def _parameters(function: Callable[..., Any]) -> list[inspect.Parameter]:
    return list(inspect.signature(function, annotation_format=_UNRESOLVED).parameters.values())


def _forwards(method: Any) -> bool:
    parameters = _parameters(method)
    return any(parameter.kind == _Parameter.VAR_POSITIONAL for parameter in parameters)


def _declared_method(cls: type, name: str) -> Any:
    """A function with the signature that the stub of a compiled module declares, or None."""
    if not inspect.getfile(importlib.import_module(cls.__module__)).endswith(".so"):
        return None
    for node in getattr(_class_source(cls), "body", ()):
        if isinstance(node, ast.FunctionDef) and node.name == name:
            scope: dict[str, Any] = {}
            exec(ast.unparse(node), scope)  # noqa: S102
            return scope[name]
    return None


def _function(subject: str, function: Callable[..., Any], skip: int = 0) -> Iterator[str]:
    subject += "()"
    is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
    yield f"{subject} is {'asynchronous' if is_async else 'synchronous'}"
    required = []
    for position, parameter in enumerate(_parameters(function)[skip:]):
        if parameter.kind in (_Parameter.VAR_POSITIONAL, _Parameter.VAR_KEYWORD):
            stars = "*" if parameter.kind == _Parameter.VAR_POSITIONAL else "**"
            yield f"{subject} accepts {stars}"
            continue
        if parameter.kind == _Parameter.KEYWORD_ONLY:
            yield f"{subject} {parameter.name}"
        else:
            yield f"{subject} {parameter.name} position = {position}"
            if parameter.kind != _Parameter.POSITIONAL_ONLY:
                yield f"{subject} {parameter.name}"
        if parameter.default is _Parameter.empty:
            required.append(parameter.name)
        else:
            yield f"{subject} {parameter.name} default = {describe(parameter.default)}"
    yield f"{subject} requires = {' '.join(sorted(required))}".rstrip()
