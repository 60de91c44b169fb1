# SPDX-License-Identifier: BSD-3-Clause
"""What the header of an image states about its relation to other files."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Links:
    """The default describes a file that needs no other and has no identifier."""

    ids: frozenset[str] = frozenset()
    """By which a snapshot recognises this file as its parent."""
    has_parent: bool = False
    parent_ids: frozenset[str] = frozenset()
    """The parent has one of these. Empty if the format links by name alone."""
    parent_names: tuple[str, ...] = ()
    """Alternatives, as the hypervisor's system spells paths."""
    parts: tuple[str, ...] = ()
    """The names of the files that hold this image's data."""
    is_wrapper: bool = False
    """Its only part is the whole disk in raw format."""


def identifiers(*values: bytes) -> frozenset[str]:
    """UUIDs in the form of `Links.ids`. All zeros means none."""
    return frozenset(value.hex() for value in values if any(value))
