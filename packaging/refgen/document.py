# SPDX-License-Identifier: BSD-3-Clause
"""A page, independent of its output format. In text, `backticks` mark a literal."""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Heading:
    text: str
    level: int = 1


@dataclass(frozen=True)
class Paragraph:
    text: str


@dataclass(frozen=True)
class Verbatim:
    text: str


@dataclass(frozen=True)
class Link:
    text: str
    target: str


@dataclass(frozen=True)
class Table:
    """The first cell of a row is a term, and the second describes it. Other cells may be empty."""

    columns: tuple[str, ...]
    rows: list[tuple[str | Link, ...]]


Block = Heading | Paragraph | Verbatim | Table


@dataclass(frozen=True)
class Page:
    file: str
    title: str
    blocks: list[Block]


def spans(text: str) -> list[tuple[str, bool]]:
    """Splits text into its parts, each with whether it is a literal."""
    return [(part, index % 2 == 1) for index, part in enumerate(re.split("`([^`]+)`", text))]
