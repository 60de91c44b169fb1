# SPDX-License-Identifier: BSD-3-Clause
"""Generates the command and configuration reference from the installed command line.

`make reference` writes the Markdown pages, `make man` the man pages.
"""

import argparse
from pathlib import Path

from refgen import markdown, pages, roff


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("format", choices=["markdown", "man"])
    parser.add_argument("directory", type=Path)
    arguments = parser.parse_args()
    if arguments.format == "markdown":
        files = {page.file: markdown.render(page) for page in pages.manual_pages()}
    else:
        files = {page.file: roff.render(page) for page in pages.man_pages()}
    arguments.directory.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (arguments.directory / name).write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
