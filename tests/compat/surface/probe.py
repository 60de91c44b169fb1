# SPDX-License-Identifier: BSD-3-Clause
"""Prints the facts of the build whose interpreter runs this module.

Usage: python -m compat.surface.probe SOURCE_TREE
"""

import sys
from pathlib import Path

from compat.surface import c_api, command_line, listing, plugins, protocol, python_api, running


def main() -> None:
    """Runs all probes."""
    source = Path(sys.argv[1])
    facts = {
        *c_api.facts(source),
        *command_line.facts(),
        *plugins.facts(source),
        *protocol.facts(),
        *python_api.facts(listing.load()),
        *running.facts(),
    }
    print(*sorted(facts), sep="\n")


if __name__ == "__main__":
    main()
