# SPDX-License-Identifier: BSD-3-Clause
"""The end of `copygate flatten`."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from gateway.api import clones as flatten


def test_only_the_clone_that_was_copied_is_let_go(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another one may have its name by now, and would lose what it shares with its parent."""
    told: list[tuple[str, int]] = []
    cluster = SimpleNamespace(
        get=lambda _: SimpleNamespace(id=8, is_clone=False, parent=""),
        detach_clone=lambda path, volume_id: told.append((path, volume_id)),
    )
    monkeypatch.setattr(flatten, "connect", lambda _: nullcontext(cluster))
    flatten.let_go(SimpleNamespace(), "/copy", 7)  # type: ignore[arg-type]
    assert told == [("/copy", 7)]
