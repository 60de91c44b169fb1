# SPDX-License-Identifier: BSD-3-Clause
"""A machine whose join was refused deletes its own user, and can delete no other."""

import pytest

from gateway.api import join
from gateway.errors import AccessError
from gateway.proto import security_pb2 as sec


def test_machine_deletes_only_its_own_user(site):
    ids = {}
    for name, role in (("a", "chunkserver"), ("b", "chunkserver"), ("c", "client")):
        site.join(site.users.create(name, roles=[role]).token, name)
        ids[name] = int(site.users.get(name).credential_id, 16)

    def delete(caller, name, credential_id):
        request = sec.DeleteUserRequest(name=name, own_credential_id=credential_id)
        join.call(site.session(caller), "DeleteUser", request, sec.UserResponse)

    for call in (("a", "b", ids["a"]), ("a", "b", ids["b"]), ("a", "b", 0), ("c", "c", ids["c"])):
        with pytest.raises(AccessError):
            delete(*call)
    delete("a", "a", ids["a"])
    assert {one.name for one in site.users.list()} & ids.keys() == {"b", "c"}
