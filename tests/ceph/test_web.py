# SPDX-License-Identifier: BSD-3-Clause
"""The web interface on a cluster that has only linked volumes."""

from support.waiting import wait_until
from support.web import Web

from gateway import core


def test_linked_volume_is_shown_charted_and_deleted_without_its_image(stack, ceph):
    stack.create_volume("v", "8M")
    with Web(stack) as web:
        api = web.api()
        with core.Client(stack.mds_address) as client, client.open_volume("v") as volume:
            volume.pwrite(b"x" * 4096, 0)
        wait_until(
            lambda: any(s["write_iops"] for s in api("GET /activity")["samples"]), interval=1
        )
        for path in ("", "volumes", "volumes/v", "usage/v", "connect", "connect/v", "disks"):
            assert api.get(f"/{path}").ok, path
        assert "rbd" in str(api("PATCH /volumes/v", 400, size="1G"))
        volume_id = api("GET /volumes/v")["id"]
        api(f"DELETE /volumes/v?if_id={volume_id}")
        api(f"DELETE /recycle-bin/v?volume_id={volume_id}")
    assert ceph.rbd("info", stack.images["v"])
