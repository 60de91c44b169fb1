# SPDX-License-Identifier: BSD-3-Clause
"""An administrator's unused tokens end with its identity."""

import pytest

from gateway.api.security import Security
from gateway.api.users import Users
from gateway.base.loop import wait
from gateway.base.session import Session
from gateway.errors import AccessError
from gateway.mds.security import tokens
from gateway.mds.store import Space, put_record
from gateway.proto import security_pb2 as sec


@pytest.mark.parametrize("action", ["disable", "delete", "rotate"])
def test_tokens_are_revoked_with_their_administrator(site, action):
    site.users.create("alice", roles=["admin"], output=site.folder / "alice")
    alice = site.session("alice")
    on_socket = Session(site.local.mds, identity=alice.identity)
    partly_used = Security(alice).create_token(uses=2)
    site.join(partly_used, "node2", name="node2")
    hers = [
        partly_used,
        Security(on_socket).create_token(["admin"]),
        Users(alice).create("bob", roles=["admin"]).token,
        Users(alice).rotate("node2", graceful=True).token,
        site.users.rotate("alice", graceful=True).token,
    ]
    kept = [
        site.security.create_token(),
        Security(Session(site.local.mds, identity="none")).create_token(),
    ]
    assert [token.creator for token in kept] == ["admin", tokens.LOCAL]
    earlier = sec.TokenRecord(id="0" * 12, uses_left=1, expires_s=int(site.now_s()) + 3600)
    wait(site.server.store.run(lambda txn: put_record(txn, Space.TOKENS, bytes(32), earlier)))
    assert site.users.disable("node2").revoked_tokens is None
    site.users.enable("node2")

    result = getattr(site.users, action)("alice")
    if action == "rotate":
        kept.append(result.token)
        result = result.user
    elif action == "disable":
        site.users.enable("alice")
    assert {token.id for token in result.revoked_tokens} == {t.id for t in (*hers, earlier)}
    assert {token.id for token in site.security.list_tokens()} == {token.id for token in kept}
    for token in hers:
        with pytest.raises(AccessError, match="revoked"):
            site.join(token, "new")
    assert site.users.get("node2").state == "active"
