# SPDX-License-Identifier: BSD-3-Clause
"""Writes a page with the macros of man(7)."""

from refgen.document import Block, Heading, Link, Page, Paragraph, Table, Verbatim, spans

# Without these, groff prints typographic characters that a shell does not accept.
_ESCAPES = {
    "\\": r"\e",
    "-": r"\-",
    "'": r"\(aq",
    '"': r"\(dq",
    "`": r"\(ga",
    "~": r"\(ti",
    "^": r"\(ha",
}


def render(page: Page) -> str:
    section = page.file.rpartition(".")[2]
    # There is no date, so that the output is reproducible.
    lines = [
        f'.TH "{_escape(page.title.upper())}" {section} "" Copygate "Copygate Manual"',
        ".nh",
        ".ad l",
    ]
    previous: Block | None = None
    for block in page.blocks:
        if isinstance(block, Paragraph | Verbatim) and not isinstance(previous, Heading):
            lines.append(".PP")
        lines += _block(block)
        previous = block
    return "\n".join(lines) + "\n"


def _block(block: Block) -> list[str]:
    if isinstance(block, Heading):
        # A heading with a literal is the name of a TOML table, which is case-sensitive.
        plain = block.text.replace("`", "")
        if block.level == 1:
            return [f'.SH "{_escape(plain.upper() if plain == block.text else plain)}"']
        return [f'.SS "{_escape(plain)}"']
    if isinstance(block, Paragraph):
        return [_line(_text(block.text))]
    if isinstance(block, Verbatim):
        return [".nf", *(_line(_escape(line)) for line in block.text.splitlines()), ".fi"]
    return _table(block)


def _table(table: Table) -> list[str]:
    """A list of terms: columns would be too narrow in a terminal."""
    lines = []
    for row in table.rows:
        term, description, *rest = (_text(c.text if isinstance(c, Link) else c) for c in row)
        lines += [".TP", _line(term), _line(description)]
        for column, cell in zip(table.columns[2:], rest, strict=True):
            if cell:
                lines += [".br", f"{column}: {cell}"]
    return lines


def _line(text: str) -> str:
    """Keeps a line from being read as a request."""
    return rf"\&{text}" if not text or text.startswith(".") else text


def _text(text: str) -> str:
    return "".join(
        rf"\fB{_escape(part)}\fR" if literal else _escape(part) for part, literal in spans(text)
    )


def _escape(text: str) -> str:
    return "".join(_ESCAPES.get(c, c) if c.isascii() else rf"\[u{ord(c):04X}]" for c in text)
