# SPDX-License-Identifier: BSD-3-Clause
"""Which nodes may use a volume, and the fencing of the others.

A node opens the volume and then checks its grant. The controller revokes the grant and then fences
all clients that have the volume open. So a node either sees the revocation or is fenced.
"""

from __future__ import annotations

import contextlib
import secrets

from gateway.csi import arguments
from gateway.csi.catalog import FORMATTING, GARBAGE, ID_MAX, NODE, PUBLISHED, Catalog, is_path
from gateway.csi.status import PreconditionError
from gateway.errors import ExistsError, FencedError, NotFoundError
from gateway.proto import csi_pb2 as csi
from gateway.proto.csi_records_pb2 import Grant, PublicationRecord

FENCE_TIMEOUT_S = 30.0


class Publications:
    """Each method can be repeated after an interruption at any point."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog

    def register(self, node: str) -> None:
        """Allows volumes to be published on a node."""
        if self._catalog.get(NODE + node) is None:
            self._catalog.change({NODE + node: b""})

    def publish(
        self, volume_id: str, node: str, capability: csi.VolumeCapability, *, read_only: bool
    ) -> None:
        """Returns when the node has a grant and no earlier writer can write any more."""
        self._catalog.volume(volume_id)
        if len(node.encode()) > ID_MAX or self._catalog.get(NODE + node) is None:
            raise NotFoundError(f"the driver has never run on a node {node[:ID_MAX]!r}")
        wanted = Grant(
            token=secrets.token_hex(8),
            read_only=read_only or arguments.only_reads(capability),
            multi_node=capability.access_mode.mode == arguments.Mode.MULTI_NODE_READER_ONLY,
            block=capability.HasField("block"),
        )
        while not self._step_to_publish(volume_id, node, wanted):
            self._catalog.volume(volume_id)

    def _step_to_publish(self, volume_id: str, node: str, wanted: Grant) -> bool:
        stored, record = self._read(volume_id)
        for other, grant in record.nodes.items():
            if grant.state == Grant.REVOKED:
                self.unpublish(volume_id, other)
                return False
            if other != node and not (grant.multi_node and wanted.multi_node):
                raise PreconditionError(f"the volume {volume_id} is published on the node {other}")
        is_new, grant = node not in record.nodes, record.nodes[node]
        if is_new:
            grant.CopyFrom(wanted)
        elif _access(grant) != _access(wanted):
            raise ExistsError(f"the volume {volume_id} is published on {node} with other access")
        elif grant.state == Grant.ACTIVE:
            return True
        elif not grant.read_only:
            self._fence(volume_id)
        if grant.read_only or not is_new:
            grant.state = Grant.ACTIVE
        return self._write(volume_id, stored, record) and grant.state == Grant.ACTIVE

    def unpublish(self, volume_id: str, node: str) -> None:
        """Returns when the node cannot write any more. An empty `node` stands for all nodes."""
        while is_path(volume_id):
            stored, record = self._read(volume_id)
            name = next((name for name in record.nodes if node in ("", name)), None)
            if name is None:
                return
            grant = record.nodes[name]
            if grant.read_only:
                del record.nodes[name]
            elif grant.state != Grant.REVOKED:
                grant.state = Grant.REVOKED
            else:
                with contextlib.suppress(NotFoundError):
                    self._fence(volume_id)
                del record.nodes[name]
            self._write(volume_id, stored, record)

    def grant(self, volume_id: str, node: str, token: str | None = None) -> Grant:
        """The node's grant, which must have the token if one is given. Raises FencedError."""
        return _active(volume_id, self._read(volume_id)[1], node, token)

    def formatting(self, volume_id: str) -> str:
        """The UUID of a file system whose creation was interrupted, or an empty string."""
        return (self._catalog.get(FORMATTING + volume_id) or b"").decode()

    def set_formatting(self, volume_id: str, node: str, token: str, uuid: str) -> None:
        """Records what `formatting` returns. Raises FencedError if the grant has ended."""
        changes = {FORMATTING + volume_id: uuid.encode() or None}
        while True:
            stored, record = self._read(volume_id)
            _active(volume_id, record, node, token)
            if self._catalog.change(changes, expect={PUBLISHED + volume_id: stored}):
                return

    def _fence(self, volume_id: str) -> None:
        """Opening for writing returns when every copyset refuses all earlier clients."""
        with self._catalog.session.core(errors_only=True) as client:
            client.open_volume(volume_id, open_timeout=FENCE_TIMEOUT_S).close()

    def _read(self, volume_id: str) -> tuple[bytes | None, PublicationRecord]:
        stored = self._catalog.get(PUBLISHED + volume_id)
        return stored, PublicationRecord.FromString(stored or b"")

    def _write(self, volume_id: str, stored: bytes | None, record: PublicationRecord) -> bool:
        key = PUBLISHED + volume_id
        expect = {key: stored} if stored else {key: None, GARBAGE + volume_id: None}
        return self._catalog.change({key: record.SerializeToString() or None}, expect=expect)


def _access(grant: Grant) -> tuple[bool, ...]:
    return grant.read_only, grant.multi_node, grant.block


def _active(volume_id: str, record: PublicationRecord, node: str, token: str | None) -> Grant:
    grant = record.nodes.get(node)
    if grant is None or grant.state != Grant.ACTIVE:
        raise FencedError(f"the volume {volume_id} is not published on the node {node}")
    if token not in (None, grant.token):
        raise FencedError(
            f"the volume {volume_id} was withdrawn from the node {node} while it was in use",
            hint="delete the pods that use it on this node",
        )
    return grant
