# SPDX-License-Identifier: BSD-3-Clause
"""Adds the new facts of the installed build to the listing (`make surface`)."""

import argparse
import sys

from compat.releases import CURRENT, RELEASES, build_release
from compat.surface import listing


def main() -> None:
    """Exits with 1, and adds no fact of the installed build, if a listed fact no longer holds."""
    parser = argparse.ArgumentParser(prog="python -m compat.surface", description=__doc__)
    parser.add_argument(
        "--releases", action="store_true", help="also build each release and add its facts"
    )
    before = listing.load()
    for commit in RELEASES if parser.parse_args().releases else ():
        listing.add(listing.observe(build_release(commit)))
    observed = listing.observe(CURRENT)
    if broken := listing.broken(listing.load() - listing.load_exceptions(), observed):
        sys.exit(listing.explain(broken, observed))
    listing.add(observed)
    listed = listing.load()
    print(f"added {len(listed - before)} facts; the listing has {len(listed)}")


if __name__ == "__main__":
    main()
