# SPDX-License-Identifier: BSD-3-Clause
"""Runs the commands that `copygate status` advises. tests/unit/test_advice_coverage.py requires a
test for each, which also sees the condition end."""

import ast
import json
import re
import shlex

from support.waiting import wait_until


def texts(node):
    """The strings below a node, without docstrings. {} stands for each value in an f-string."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(
            part.value if isinstance(part, ast.Constant) else "{}" for part in node.values
        )
    elif isinstance(node, ast.Constant):
        yield str(node.value)
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts(child)


def commands_in(text):
    """The arguments of each copygate command. Prose can follow a command on its line."""
    return re.findall(r"(?m)(?:^|[ `])copygate ([a-z][^`;(\n]*?) ?(?:[`;(]|, |$)", text)


def _matching(cluster, words, by):
    printed = cluster.copygate(*by, status=0 if by == ("status",) else None).stdout
    return [one for one in commands_in(printed) if words in f"{one}$"]


def advised(cluster, words, by=("status",), **placeholders):
    """Waits for the commands with these words, and returns the arguments of each. `cluster` has a
    method `copygate`. NEW_ID=4 fills in the placeholder NEW-ID. A $ after the words stands for the
    end of the command. `by` is the command that gives the advice."""

    def find():
        return _matching(cluster, words, by)

    found = dict.fromkeys(wait_until(find, f"the advice `{words}`", interval=0.5))
    return [[placeholders.get(w.replace("-", "_"), w) for w in shlex.split(one)] for one in found]


def follow_advice(cluster, words, *extra, status=0, **placeholders):
    """Runs these commands as printed, and returns their results. `extra` is for --yes, and for the
    options that select the test's own directories."""
    commands = advised(cluster, words, **placeholders)
    return [cluster.copygate(*command, *extra, status=status) for command in commands]


def follow_steps(cluster, statuses=None, **placeholders):
    """Runs the last command of each `next:` step of one status, in order. Returns the commands.
    `statuses` has the exit status of those that do not succeed, by their first word. A placeholder
    can be a function that returns the next value."""
    steps = json.loads(cluster.copygate("--json", "status").stdout)["next"]
    commands = [found[-1] for step in steps if (found := commands_in(step))]
    for command in commands:
        words = [placeholders.get(word, word) for word in shlex.split(command)]
        words = [word() if callable(word) else word for word in words]
        cluster.copygate(*words, status=(statuses or {}).get(words[0], 0))
    return commands


def await_end(cluster, words, by=("status",)):
    """For a warning, or a fault beside others: waits until its advice is no longer given."""
    wait_until(lambda: not _matching(cluster, words, by), f"the end of `{words}`", interval=0.3)


def await_health(cluster):
    def is_healthy():
        return cluster.copygate("status", "--check", status=None).returncode == 0

    wait_until(is_healthy, "a healthy cluster", interval=0.3)
