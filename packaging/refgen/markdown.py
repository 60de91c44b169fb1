# SPDX-License-Identifier: BSD-3-Clause
"""Writes a page as GitHub Flavored Markdown."""

import re
import textwrap

from refgen.document import Block, Heading, Link, Page, Paragraph, Verbatim, spans

NOTICE = "<!-- Generated from the help texts by `make reference`. Do not edit. -->"
WIDTH = 120


def render(page: Page) -> str:
    return "\n\n".join([f"# {page.title}", NOTICE, *map(_block, page.blocks)]) + "\n"


def _block(block: Block) -> str:
    if isinstance(block, Heading):
        return f"{'#' * (block.level + 1)} {_text(block.text)}"
    if isinstance(block, Paragraph):
        return _paragraph(block.text)
    if isinstance(block, Verbatim):
        fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", block.text))])
        return f"{fence}text\n{block.text}\n{fence}"
    rows = [block.columns, ("---",) * len(block.columns), *block.rows]
    return "\n".join("| " + " | ".join(map(_cell, row)) + " |" for row in rows)


def _paragraph(text: str) -> str:
    # A backslash is not an escape inside a literal, so no line may begin there.
    unbroken = "".join(
        f"`{part.replace(' ', chr(0))}`" if literal else _escape(part)
        for part, literal in spans(text)
    )
    lines = textwrap.wrap(unbroken, WIDTH, break_long_words=False, break_on_hyphens=False)
    # At the start of a line, these would begin a list or a heading.
    escaped = (re.sub(r"^(\d+(?=[.)](?: |$))|(?=[-+#=]))", r"\1\\", line) for line in lines)
    return "\n".join(escaped).replace("\0", " ")


def _cell(cell: str | Link) -> str:
    text = f"[{_text(cell.text)}]({cell.target})" if isinstance(cell, Link) else _text(cell)
    return text.replace("|", r"\|")


def _text(text: str) -> str:
    return "".join(f"`{part}`" if literal else _escape(part) for part, literal in spans(text))


def _escape(text: str) -> str:
    return re.sub(r"[\\`*_\[\]<>&~$]", r"\\\g<0>", text)
