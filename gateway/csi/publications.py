# SPDX-License-Identifier: BSD-3-Clause
"""Which nodes may use a volume, and the fencing of the others.

A node opens the volume and then checks its grant. The controller revokes the grant and then fences
all clients that have the volume open. So a node either sees the revocation or is fenced.

A controller opens the volume, records its attempt in the grant, takes the volume over, and then
completes the change unless another attempt was recorded. So the controller that completes has
opened the volume last, and the MDS refuses the takeover of a delayed one.
"""

import contextlib
import secrets
import shlex

from gateway.csi import arguments
from gateway.csi.catalog import FORMATTING, GARBAGE, ID_MAX, NODE, PUBLISHED, Catalog, is_path
from gateway.csi.reaper import SCRATCH
from gateway.csi.status import AbortedError, PreconditionError
from gateway.errors import ExistsError, FencedError, NotFoundError
from gateway.proto import csi_pb2 as csi
from gateway.proto.csi_records_pb2 import Grant, PublicationRecord
from gateway.volume_rules import Operation
from gateway.volumes import namespace, permission
from gateway.volumes.attributes import Values
from gateway.volumes.names import MARK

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
        permission.check(self._catalog.session, volume_id, Operation.OPEN)
        if len(node.encode()) > ID_MAX or self._catalog.get(NODE + node) is None:
            raise NotFoundError(
                f"no node {node[:ID_MAX]!r} has registered",
                hint="see the log of the driver on that node",
            )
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
                self._withdraw(volume_id, other, grant.token)
                return False
            if other != node and not (grant.multi_node and wanted.multi_node):
                raise PreconditionError(
                    f"the volume {volume_id} is published on the node {other}",
                    hint=withdrawal_hint(self._catalog, volume_id, other),
                )
        is_new, grant = node not in record.nodes, record.nodes[node]
        if is_new:
            grant.CopyFrom(wanted)
            grant.state = Grant.ACTIVE if grant.read_only else Grant.PREPARING
            if not self._write(volume_id, stored, record):
                return False
            stored = _encode(record)
        elif _access(grant) != _access(wanted):
            raise ExistsError(
                f"the volume {volume_id} is published on {node} with other access",
                hint=withdrawal_hint(self._catalog, volume_id, node),
            )
        if grant.state != Grant.ACTIVE:
            stored = self._fence(volume_id, stored, record, node)
            grant.state = Grant.ACTIVE
            if not self._write(volume_id, stored, record):
                raise _overtaken(volume_id)
        return True

    def unpublish(self, volume_id: str, node: str) -> None:
        """Returns when the node cannot write any more. An empty `node` stands for all nodes."""
        if is_path(volume_id):
            for name, grant in self._read(volume_id)[1].nodes.items():
                if node in ("", name):
                    self._withdraw(volume_id, name, grant.token)

    def _withdraw(self, volume_id: str, node: str, token: str) -> None:
        """Leaves a later grant of the same node alone."""
        while True:
            stored, record = self._read(volume_id)
            grant, garbage = record.nodes.get(node), {}
            if grant is None or grant.token != token:
                return
            if grant.read_only:
                garbage = _remove_reader(record, node)
            elif grant.state != Grant.REVOKED:
                grant.state = Grant.REVOKED
            else:
                with contextlib.suppress(NotFoundError):
                    # A rewrite has fenced the node, and does not let the driver open the volume.
                    if not namespace.get(self._catalog.session, volume_id).rewrite:
                        stored = self._fence(volume_id, stored, record, node)
                del record.nodes[node]
            self._write(volume_id, stored, record, garbage)

    def reserve_replay(self, volume_id: str, node: str, token: str) -> tuple[str, str]:
        """Names a snapshot for all readers, and a clone for this one. Raises FencedError."""
        while True:
            stored, record = self._read(volume_id)
            grant = _active(volume_id, record, node, token)
            grant.replay_clone = f"{self._catalog.directory}/replay-{token}"
            shared = max(one.replay_snapshot for one in record.nodes.values())
            grant.replay_snapshot = shared or f"{volume_id}{MARK}replay-{token}"
            if self._write(volume_id, stored, record):
                return grant.replay_snapshot, grant.replay_clone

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

    def _fence(
        self, volume_id: str, stored: bytes | None, record: PublicationRecord, node: str
    ) -> bytes:
        """Returns the new stored record when every copyset refuses all earlier clients."""
        with (
            self._catalog.session.core(errors_only=True) as client,
            client.open_volume(
                volume_id, on_write=True, open_timeout=FENCE_TIMEOUT_S, io_timeout=FENCE_TIMEOUT_S
            ) as volume,
        ):
            record.nodes[node].fence = secrets.token_hex(8)
            if not self._write(volume_id, stored, record):
                raise _overtaken(volume_id)
            try:
                volume.take_over()
            except FencedError as error:
                raise _overtaken(volume_id) from error
        return _encode(record)

    def _read(self, volume_id: str) -> tuple[bytes | None, PublicationRecord]:
        stored = self._catalog.get(PUBLISHED + volume_id)
        return stored, PublicationRecord.FromString(stored or b"")

    def _write(
        self,
        volume_id: str,
        stored: bytes | None,
        record: PublicationRecord,
        more: Values | None = None,
    ) -> bool:
        key = PUBLISHED + volume_id
        expect = {key: stored} if stored else {key: None, GARBAGE + volume_id: None}
        return self._catalog.change({key: _encode(record) or None, **(more or {})}, expect=expect)


def withdrawal_hint(catalog: Catalog, volume_id: str, node: str) -> str:
    """How to end a grant that Kubernetes has forgotten."""
    return (
        "only if Kubernetes has no VolumeAttachment for that, run: copygate csi attachment "
        f"withdraw {volume_id} --node {shlex.quote(node)} --directory {catalog.directory} --yes"
    )


def _encode(record: PublicationRecord) -> bytes:
    return record.SerializeToString(deterministic=True)


def _overtaken(volume_id: str) -> AbortedError:
    return AbortedError(
        f"another client is attaching or detaching the volume {volume_id}", hint="try again"
    )


def _remove_reader(record: PublicationRecord, node: str) -> dict[str, bytes]:
    """Returns the garbage marks for what only this node has needed."""
    clone, snapshot = record.nodes[node].replay_clone, record.nodes[node].replay_snapshot
    garbage = {GARBAGE + clone: SCRATCH} if clone else {}
    del record.nodes[node]
    if snapshot and not any(one.replay_snapshot for one in record.nodes.values()):
        garbage[GARBAGE + snapshot] = b""
    return garbage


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
