# SPDX-License-Identifier: BSD-3-Clause
"""Runs the commands that `copygate status` advises."""

import shlex

from support.waiting import wait_until


def follow_advice(stack, words, *extra):
    """Waits for the steps whose command has these words, runs them as printed, and returns their
    results."""

    def commands():
        steps = stack.copygate_json("status")["next"]
        return [step.rpartition(": copygate ")[2] for step in steps if words in step]

    found = wait_until(commands, f"the advice {words}", interval=0.5)
    return [stack.copygate(*shlex.split(command), *extra) for command in found]
