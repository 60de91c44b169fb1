# SPDX-License-Identifier: BSD-3-Clause
"""Prints the facts of the installed build."""

from compat.surface import (
    c_api,
    command_line,
    optional_metrics,
    plugins,
    protocol,
    python_api,
    running,
)
from support.tools import ROOT


def main() -> None:
    """Runs all probes."""
    facts = {
        *c_api.facts(ROOT),
        *command_line.facts(),
        *optional_metrics.facts(ROOT),
        *plugins.facts(ROOT),
        *protocol.facts(),
        *python_api.facts(),
        *running.facts(),
    }
    print(*sorted(facts), sep="\n")


if __name__ == "__main__":
    main()
