# SPDX-License-Identifier: BSD-3-Clause
"""Facts about libcopygate.so and copygate.h. The compiler supplies all numbers."""

import os
import re
import shlex
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pycparser import CParser, c_ast, c_generator
from support.tools import run

import gateway

# pycparser reads neither the system's headers nor extensions of GCC.
_SYSTEM_TYPES = (
    *("bool", "size_t", "ssize_t"),
    *(f"{sign}int{bits}_t" for sign in ("", "u") for bits in (8, 16, 32, 64)),
)
_NO_EXTENSIONS = ("-D__attribute__(x)=", "-D__asm__(x)=", "-D__inline__=inline")


def facts(source: Path) -> Iterator[str]:
    """The facts of the installed library and of the header in the tree `source`."""
    library = Path(gateway.__file__).with_name("libcopygate.so")
    for soname in re.findall(r"\(SONAME\).*\[(.+)\]", run("readelf", "-d", library).stdout):
        yield f"c soname = {soname}"
    for line in run("nm", "-D", "--defined-only", library).stdout.splitlines():
        # A binary that was linked without symbol versions binds to the name alone.
        symbol = line.split()[-1].replace("@@", "@")
        if symbol.startswith("cg_"):
            yield from (f"c symbol {symbol}", f"c symbol {symbol.partition('@')[0]}")

    header = source / "csrc/include/copygate.h"
    text = re.sub(r"^\s*#\s*include.*$", "", header.read_text(), flags=re.MULTILINE)
    numbers = {}
    for name, body in re.findall(r"^#define (CG_\w+) (.*)$", _preprocess(text, "-dM"), re.M):
        if body and "__attribute__" not in body:
            numbers[f"c constant {name}"] = name
    types = "".join(f"typedef int {name};" for name in _SYSTEM_TYPES)
    code = _preprocess(text, *_NO_EXTENSIONS)
    # These functions take the size of the struct that they fill.
    sized = set(re.findall(r"\b(cg_\w+)_sized\(", code))
    for node in CParser().parse(types + code).ext:
        yield from _declaration(node, sized, numbers)
    yield from _evaluate(header, numbers)


def _compiler() -> list[str]:
    return shlex.split(os.environ.get("CC", "")) or ["cc"]


def _preprocess(text: str, *options: str) -> str:
    return run(*_compiler(), "-E", "-P", *options, "-xc", "-", stdin=text.encode()).stdout


def _declaration(node: Any, sized: set[str], numbers: dict[str, str]) -> Iterator[str]:
    """Yields the facts that are text. Adds the expressions of the other facts to `numbers`."""
    if isinstance(node, c_ast.FuncDef):
        node = node.decl
    if isinstance(node, c_ast.Typedef):
        if node.name not in _SYSTEM_TYPES:
            yield f"c typedef {node.name} = {_type(node)}"
    elif not isinstance(node, c_ast.Decl):
        return
    elif isinstance(node.type, c_ast.FuncDecl):
        yield f"c function {node.name} = {_type(node)}"
    elif isinstance(node.type, c_ast.Enum):
        numbers.update({f"c constant {v.name}": v.name for v in node.type.values.enumerators})
    elif isinstance(node.type, c_ast.Struct) and node.type.decls:
        struct = f"struct {node.type.name}"
        if node.type.name in sized or any(f.name == "struct_size" for f in node.type.decls):
            yield f"c {struct} size is passed by the caller"
        else:
            numbers[f"c {struct} size"] = f"sizeof({struct})"
        for field in node.type.decls:
            subject = f"c {struct}.{field.name}"
            yield f"{subject} type = {_type(field)}"
            numbers[f"{subject} offset"] = f"offsetof({struct}, {field.name})"
            numbers[f"{subject} size"] = f"sizeof((({struct} *)0)->{field.name})"


def _type(declaration: Any) -> str:
    """The type without the names of parameters, which can change."""

    def remove_names(node: Any) -> None:
        if isinstance(node, c_ast.TypeDecl):
            node.declname = None
        for child in node:
            remove_names(child)

    remove_names(declaration.type)
    text = c_generator.CGenerator().visit(c_ast.Typename(None, [], None, declaration.type))
    return " ".join(text.split())


def _evaluate(header: Path, numbers: dict[str, str]) -> list[str]:
    prints = "".join(
        f'printf("{subject} = %llu\\n", (unsigned long long)({expression}));\n'
        for subject, expression in numbers.items()
    )
    program = f'#include <stdio.h>\n#include "{header}"\nint main(void) {{\n{prints}}}\n'
    with tempfile.TemporaryDirectory(prefix="copygate-surface-") as directory:
        binary = Path(directory) / "numbers"
        run(*_compiler(), "-o", binary, "-xc", "-", stdin=program.encode())
        return run(binary).stdout.splitlines()
