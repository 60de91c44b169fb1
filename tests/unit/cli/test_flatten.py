# SPDX-License-Identifier: BSD-3-Clause
"""The end of `copygate flatten`."""

from types import SimpleNamespace

from gateway.api import clones
from gateway.base.progress import Monitor


def test_only_the_clone_that_was_copied_is_let_go() -> None:
    """Another one may have its name by now, and would lose what it shares with its parent."""
    told: list[tuple[str, int]] = []
    cluster = SimpleNamespace(
        get=lambda _: SimpleNamespace(id=8, is_clone=False, parent=""),
        detach_clone=lambda path, volume_id: told.append((path, volume_id)),
    )
    clones.let_go(SimpleNamespace(cluster=cluster), "/copy", 7, Monitor())  # type: ignore[arg-type]
    assert told == [("/copy", 7)]
