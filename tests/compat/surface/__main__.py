# SPDX-License-Identifier: BSD-3-Clause
"""Adds the new facts of the installed build to the listing (`make surface`)."""

import sys

from compat.surface import listing


def main() -> None:
    """Exits with 1, and adds no fact, if a listed fact no longer holds."""
    before, observed = listing.load(), listing.observe()
    if broken := listing.broken(before, observed):
        sys.exit(listing.explain(broken, observed))
    listing.add(observed)
    print(f"added {len(observed - before)} facts; the listing has {len(observed | before)}")


if __name__ == "__main__":
    main()
