# SPDX-License-Identifier: BSD-3-Clause
"""Runs the commands that `copygate status` advises. tests/unit/test_advice_coverage.py requires a
call of `follow_advice` for each."""

import re
import shlex

from support.waiting import wait_until


def commands_in(text):
    """The arguments of each copygate command. Prose can follow a command on its line."""
    return re.findall(r"(?m)(?:^|[ `])copygate ([a-z][^`;(\n]*?) ?(?:[`;(]|, |$)", text)


def advised(cluster, words, **placeholders):
    """Waits for the commands with these words, and returns the arguments of each. `cluster` has a
    method `copygate`. NEW_ID=4 fills in the placeholder NEW-ID."""

    def find():
        return [one for one in commands_in(cluster.copygate("status").stdout) if words in one]

    found = dict.fromkeys(wait_until(find, f"the advice `{words}`", interval=0.5))
    return [[placeholders.get(w.replace("-", "_"), w) for w in shlex.split(one)] for one in found]


def follow_advice(cluster, words, *extra, status=0, **placeholders):
    """Runs these commands as printed, and returns their results. `extra` is for --yes, and for the
    options that select the test's own directories."""
    commands = advised(cluster, words, **placeholders)
    return [cluster.copygate(*command, *extra, status=status) for command in commands]


def await_health(cluster):
    def is_healthy():
        return cluster.copygate("status", "--check", status=None).returncode == 0

    wait_until(is_healthy, "a healthy cluster", interval=0.3)
