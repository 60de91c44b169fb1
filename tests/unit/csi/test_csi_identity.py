# SPDX-License-Identifier: BSD-3-Clause
"""An identity from a Secret is read-only."""

from support import pki

from gateway.base import renewal
from gateway.security import directory


async def test_read_only_identity_is_not_renewed_but_its_age_is_reported(
    tmp_path, monkeypatch, caplog
):
    identity = pki.Authority().identity(tmp_path / "identity", "kubernetes", ["client"])
    assert not directory.is_read_only(identity.directory)
    monkeypatch.setattr(directory, "is_read_only", lambda _: True)
    monkeypatch.setattr(renewal, "_is_due", lambda _: True)
    monkeypatch.setattr(renewal, "_is_overdue", lambda _: True)
    await renewal.renew_if_due(identity, f"unix:{tmp_path}/absent")
    assert "Read-only file system" in caplog.text
