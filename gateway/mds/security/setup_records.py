# SPDX-License-Identifier: BSD-3-Clause
"""The records that the machines of `copygate setup` share. They change by compare-and-set."""

import contextlib
import json

from gateway.mds.copysets import planned_stops
from gateway.mds.security import users
from gateway.mds.security.authority import invalid
from gateway.mds.store import Space, Transaction, get_record, put_record
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.proto import cluster_pb2 as cl
from gateway.proto import security_pb2 as sec

NAMES = ("cluster", "mail")
BYTES_MAX = 256 << 10


def read(txn: Transaction, request: sec.GetSetupRequest, now_s: int) -> sec.GetSetupResponse:
    """The access rules have checked `with_secret`."""
    record = _get(txn, request.name)
    if not request.with_secret:
        record.ClearField("secret")
    site_stop = planned_stops.of_site(txn, now_s)
    return sec.GetSetupResponse(record=record, now_s=now_s, site_stop=site_stop)


def write(txn: Transaction, request: sec.SetSetupRequest, _now_s: int) -> sec.SetupRecord:
    """Returns only the new revision."""
    if request.record.ByteSize() > BYTES_MAX or request.record.revision <= request.if_revision:
        raise invalid(f"a record needs a higher revision, and has at most {BYTES_MAX} bytes")
    if _get(txn, request.name).revision != request.if_revision:
        raise ClusterRefusalError(
            "FAILED_PRECONDITION", "another machine has changed the setup; run the command again"
        )
    put_record(txn, Space.CLUSTER, _key(request.name), request.record)
    return sec.SetupRecord(revision=request.record.revision)


def mark_given_up(txn: Transaction, status: cl.ClusterStatusResponse) -> None:
    """Marks the disks of former servers. A machine that has taken such a name has a user again."""
    with contextlib.suppress(DamagedRecordError, LookupError, TypeError, ValueError):
        former = json.loads(_get(txn, "cluster").public)["former"]
        kept = {one["name"]: one.get("keeps_disks") for one in former}
        for disk in status.chunkservers:
            if disk.server in kept and users.lookup(txn, disk.server) is None:
                disk.given_up = "machine" if kept[disk.server] else "disk"


def second_addresses(txn: Transaction) -> dict[str, str]:
    """By the names of the servers that have one."""
    with contextlib.suppress(DamagedRecordError, LookupError, TypeError, ValueError):
        servers = json.loads(_get(txn, "cluster").public)["servers"]
        found = (one for one in servers if one.get("second_address"))
        return {str(one["name"]): str(one["second_address"]) for one in found}
    return {}


def _get(txn: Transaction, name: str) -> sec.SetupRecord:
    return get_record(txn, Space.CLUSTER, _key(name), sec.SetupRecord) or sec.SetupRecord()


def _key(name: str) -> bytes:
    if name not in NAMES:
        raise invalid(f"the name must be one of {', '.join(NAMES)}")
    return f"setup/{name}".encode()
