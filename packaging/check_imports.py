# SPDX-License-Identifier: BSD-3-Clause
"""Checks what the import-linter contracts in pyproject.toml cannot: `make lint` runs it.

No modules, Cython's included, import each other in a cycle at run time, not even inside functions.
The library leaves the process alone. No code takes an error for a missing file.
"""

import ast
import graphlib
import re
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

CLI = "gateway.cli"
LIBRARY: tuple[str, ...] = ("gateway.api", "gateway.backup", "gateway.base", "gateway.health")
LIBRARY += ("gateway.images", "gateway.library", "gateway.transfer", "gateway.volumes")
NOT_IN_LIBRARY = {"print", "sys.argv", "sys.exit", "signal.signal", "os.nice", "asyncio.run"}
# This module defines two functions that change the process. Only commands call them.
FOR_COMMANDS = "gateway.backup.streams"
NOT_IN_LIBRARY |= {"end_at_once", "yield_processor"}
# nbdkit's plugins cannot import gateway.filestat, and the `entry` of a listing is no Path.
HIDES_ERRORS = re.compile(r"(?<!\bentry)\.(exists|is_dir|is_file|is_symlink)\(\)")
CYTHON_IMPORT = re.compile(r"^\s*(?:from ([\w.]+) import|import ([\w.]+))", re.MULTILINE)


def within(module: str, packages: tuple[str, ...]) -> bool:
    """Whether a module is one of the packages or inside one."""
    return any(module == package or module.startswith(f"{package}.") for package in packages)


def executed(node: ast.AST) -> Iterator[ast.AST]:
    """All nodes but those under ``if TYPE_CHECKING``."""
    yield node
    typing_only = isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
    children = getattr(node, "orelse", []) if typing_only else ast.iter_child_nodes(node)
    for child in children:
        yield from executed(child)


def imports(nodes: Iterator[ast.AST], modules: Mapping[str, object]) -> set[str]:
    """The modules that the nodes import. Ruff forbids relative imports."""
    found: set[str] = set()
    for node in nodes:
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            names = (f"{node.module}.{alias.name}" for alias in node.names)
            found |= {name if name in modules else node.module for name in names}
    return found


def check(root: Path) -> list[str]:
    """What is wrong with the package in the directory ``root``, a line each."""
    paths = {
        ".".join(path.relative_to(root.parent).with_suffix("").parts).removesuffix(
            ".__init__"
        ): path
        for path in sorted([*root.rglob("*.py"), *root.rglob("*.pyx")])
    }
    wrong, graph = [], {}
    for module, path in paths.items():
        text = path.read_text()
        if path.name != "plugin.py":
            hiding = HIDES_ERRORS.findall(text)
            wrong += [f"{path} uses Path.{name}: use gateway.filestat" for name in hiding]
        if path.suffix == ".pyx":
            graph[module] = {a or b for a, b in CYTHON_IMPORT.findall(text)}
        else:
            tree = ast.parse(text)
            graph[module] = imports(executed(tree), paths)
            if within(module, LIBRARY) and module != FOR_COMMANDS:
                named = (n for n in ast.walk(tree) if isinstance(n, ast.Name | ast.Attribute))
                found = sorted(NOT_IN_LIBRARY.intersection(map(ast.unparse, named)))
                wrong += [f"{path} uses {name}, which belongs in {CLI}" for name in found]
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        wrong.append(f"import cycle: {' -> '.join(reversed(error.args[1]))}")
    return wrong if paths else [f"there is no {root}: run this in the repository's root"]


if __name__ == "__main__":
    problems = check(Path(sys.argv[1] if len(sys.argv) > 1 else "gateway"))
    sys.exit("\n".join(problems) or 0)
