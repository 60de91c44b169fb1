# SPDX-License-Identifier: BSD-3-Clause
"""Searches for an order of the operations on names that explains their results.

As in a local file system, a path is not resolved atomically: an operation takes one step for each
directory in its paths, and then one that has its effect.

A tree maps (directory, name) to a directory, which is the operation that made it, or to an inode
number. That number is None if a killed mount created the file and it has not been seen since.
"""

import functools
import math
from dataclasses import replace

from support.fs_history import Op, fault, of_kind

KINDS = ("open", "stat", "mkdir", "rmdir", "unlink", "rename")
ROOT = Op("root")
DONE, IMPOSSIBLE = "done", "impossible"


def check_names(history):
    """Reports the first operation that no order explains.

    It tracks each possible state: a tree, and each progress that the operations in flight can have
    made without changing it. A progress is DONE, or the directories that are resolved so far.
    """
    kills = of_kind(history, "kill")
    ops = [op for op in of_kind(history, *KINDS) if not any(_is_void(op, kill) for kill in kills)]
    # An open that has found its inode has succeeded, even if the write after it has failed.
    ops = [replace(op, error=None) if isinstance(op.result, int) else op for op in ops]
    first_seen = {}
    for op in ops:
        first_seen[op.result] = min(op.end, first_seen.get(op.result, math.inf))
    events = [(op.begin, False, op) for op in ops] + [(op.end, True, op) for op in ops]
    search, states = _Search(first_seen), {(frozenset(), frozenset())}
    for _, is_end, op in sorted(events, key=lambda event: event[:2]):
        if not is_end:
            states = {(tree, flying | {(op, frozenset([()]))}) for tree, flying in states}
        elif following := search.complete(op, states):
            states = following
        else:
            before = sorted((one for one in ops if one.begin < op.end), key=lambda one: one.end)
            trees = {str(sorted(_paths(dict(tree), ROOT))) for tree, _ in states}
            message = f"no order explains {op}\n  in any of {sorted(trees)[:4]}, after"
            yield fault(message, *before[-25:])
            return


def _is_void(op, kill):
    """Whether it began on a mount that was dead. Each unknown outcome doubles the search."""
    is_late = kill.args.get("dead", math.inf) < op.begin < kill.end
    return op.error == "killed" and op.mount == kill.mount and is_late


class _Search:
    def __init__(self, first_seen):
        self._first_seen = first_seen
        self._advance = functools.lru_cache(100_000)(self._advance)

    def complete(self, op, states):
        """The states in which `op` has ended, after any steps of the operations in flight."""
        found, seen, todo = set(), set(states), list(states)
        while todo:
            tree, flying = todo.pop()
            advanced = {one: self._advance(one, progress, tree) for one, progress in flying}
            progress = {one: reached for one, (reached, _) in advanced.items()}
            if op.error or DONE in progress[op]:
                found.add((tree, frozenset(progress.items() - {(op, progress[op])})))
            for one, (_, trees) in advanced.items() if progress[op] != {DONE} else ():
                others = frozenset((progress | {one: frozenset([DONE])}).items())
                todo += (new := {(changed, others) for changed in trees} - seen)
                seen |= new
        return found

    def _advance(self, op, progress, tree):
        """Returns each progress that `op` can reach in a tree, and the trees that it can make."""
        reached, trees, todo = set(progress), set(), list(progress - {DONE})
        while todo:
            changed = dict(tree)
            step = _step(op, todo.pop(), changed, self._first_seen)
            if step is DONE and changed.items() != tree:
                trees.add(frozenset(changed.items()))
            elif step is not IMPOSSIBLE and step not in reached:
                reached.add(step)
                todo += [] if step is DONE else [step]
        if DONE in reached and not op.error and (op.result or op.kind != "rename"):
            return frozenset([DONE]), ()  # it has no other way to this result
        return frozenset(reached), trees


def _step(op, resolved, tree, first_seen):
    """Returns the next progress, and changes the tree."""
    entries, known = [], iter(resolved)
    for path in filter(None, [op.path, op.args.get("to")]):
        directory, (*parents, last) = ROOT, path.split("/")
        for name in parents:
            if (child := next(known, None)) is None:
                if (directory, name) in tree:
                    return (*resolved, tree[directory, name])
                return DONE if op.result == "ENOENT" else IMPOSSIBLE
            directory = child
        entries.append((directory, last))
    if any(parent is not ROOT and parent not in tree.values() for parent, _ in entries):
        result = "ENOENT"
    elif op.kind in ("open", "stat"):
        is_new = op.begin <= first_seen[op.result] and op.result not in tree.values()
        result = _open(op, tree, entries[0], op.result if is_new and not op.error else None)
    else:
        result = _change(op, tree, *entries)
    return DONE if op.error or result == op.result else IMPOSSIBLE


def _open(op, tree, entry, new_inode):
    if entry in tree and op.args.get("exclusive"):
        return "EEXIST"
    if entry not in tree and not op.args.get("create"):
        return "ENOENT"
    if tree.get(entry) is None:
        tree[entry] = new_inode if isinstance(new_inode, int) else None
    return tree[entry]


def _change(op, tree, entry, target=None):
    """Files and directories have different names, so their types never conflict."""
    if op.kind == "mkdir":
        return None if tree.setdefault(entry, op) is op else "EEXIST"
    if entry not in tree:
        return "ENOENT"
    if target and target[0] in _subtree(tree, tree[entry]):
        return "EINVAL"
    if target != entry and any(parent is tree.get(target or entry) for parent, _ in tree):
        return "ENOTEMPTY"
    moved = tree.pop(entry)
    if target:
        tree[target] = moved
    return None


def _subtree(tree, node):
    yield node
    for (parent, _), child in tree.items():
        if parent is node:
            yield from _subtree(tree, child)


def _paths(tree, directory):
    for (parent, name), child in tree.items():
        if parent is directory and isinstance(child, Op):
            yield from (f"{name}/{rest}" for rest in ["", *_paths(tree, child)])
        elif parent is directory:
            yield f"{name}={child}"
