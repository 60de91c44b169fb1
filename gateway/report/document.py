# SPDX-License-Identifier: BSD-3-Clause
"""A document of headings, sentences and tables, as text or HTML. Pure.

This module alone escapes content, so that a name is never markup or a control sequence.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from html import escape
from typing import Literal

# Mail programs discard style sheets, so each element has its own style.
_BODY = "font-family:system-ui,sans-serif;font-size:15px;line-height:1.4;max-width:60em"
_WRAP = "overflow-wrap:anywhere"
_WORD_MAX = 12
_CELL = "text-align:left;vertical-align:top;padding:4px 16px 4px 0;border-bottom:1px solid #ccc"


@dataclass(frozen=True, slots=True)
class Section:
    """The table, if it has rows, precedes the sentences."""

    heading: str
    sentences: Sequence[str] = ()
    columns: Sequence[str] = ()
    rows: Sequence[Sequence[str]] = ()


@dataclass(frozen=True, slots=True)
class Document:
    """The title is also the subject of a mail."""

    title: str
    introduction: str
    sections: Sequence[Section]
    severity: Literal["info", "success", "failure"] = "info"
    caption: str = "Copygate"
    """A title without the users' text, for services that read a title as Markdown."""


def printable(text: str) -> str:
    """One line. Line breaks, control characters and direction overrides become escapes."""
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)


def as_text(document: Document) -> str:
    lines = [document.title, document.introduction]
    for section in document.sections:
        lines += ["", section.heading]
        lines += (f"  {line}" for line in (*_text_table(section), *section.sentences))
    return "".join(f"{printable(line)}\n" for line in lines)


def as_lines(document: Document) -> str:
    """Without the title, and without columns, for a narrow screen. A row's last cell leads it."""
    lines = []
    for section in document.sections:
        for *cells, last in section.rows:
            details = ", ".join(map(" ".join, zip(section.columns, cells, strict=False)))
            lines.append(f"{last} ({details})")
        lines += section.sentences
    return "\n".join(map(printable, (*lines, document.introduction)))


def _text_table(section: Section) -> Iterator[str]:
    rows = [[*map(printable, row)] for row in (section.columns, *section.rows) if section.rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(map(str.ljust, row, widths, strict=True)).rstrip()


def as_html(document: Document) -> str:
    """A complete page that loads nothing and has no script."""
    lines = [
        '<!DOCTYPE html>\n<html lang="en">\n<head>\n<meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width, initial-scale=1">',
        _element("title", document.title),
        f'</head>\n<body style="{_BODY};{_WRAP}">',
        _element("h1", document.title, "font-size:20px"),
        _element("p", document.introduction),
    ]
    for section in document.sections:
        lines.append(_element("h2", section.heading, "font-size:17px;margin:24px 0 4px"))
        if section.rows:
            lines += ['<table style="border-collapse:collapse">', _row("th", section.columns)]
            lines += [*(_row("td", row) for row in section.rows), "</table>"]
        lines += (_element("p", sentence, "margin:6px 0") for sentence in section.sentences)
    return "\n".join([*lines, "</body>\n</html>\n"])


def _row(tag: str, cells: Sequence[str]) -> str:
    return f"<tr>{''.join(_element(tag, cell, _cell_style(cell)) for cell in cells)}</tr>"


def _cell_style(text: str) -> str:
    """A column can shrink to one letter if words may break anywhere, so only long words may."""
    is_short = all(len(word) <= _WORD_MAX for word in text.split())
    return f"{_CELL};overflow-wrap:normal" if is_short else _CELL


def _element(tag: str, text: str, style: str = "") -> str:
    """Non-ASCII characters become references, which survive any shell's redirection."""
    content = escape(printable(text)).encode("ascii", "xmlcharrefreplace").decode()
    return f'<{tag} style="{style}">{content}</{tag}>' if style else f"<{tag}>{content}</{tag}>"
