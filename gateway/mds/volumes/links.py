# SPDX-License-Identifier: BSD-3-Clause
"""Creates and updates volumes whose data is in a Ceph RBD image (decision 68)."""

import ipaddress
import re

from gateway.mds.store import Space, Transaction, get_u64, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import epochs, files, in_use, leases, linked, rules, states, tree
from gateway.proto import nameserver2_pb2 as ns
from gateway.volume_rules import Operation

SECTOR_SIZE = 512
BYTES_MAX = {"fsid": 36, "poolNamespace": 127, "imageId": 63, "user": 127, "name": 511}
"""As in nameserver2.options. The IO core cannot decode a reply with a longer string."""
_ADDRESS = re.compile(r"(?:([0-9.]+)|\[([0-9a-f]*:[0-9a-f:.]+)\]):0/([1-9][0-9]{0,9})")


def create(
    txn: Transaction, caller: rules.Caller, request: ns.CreateLinkRequest, clock: leases.Clock
) -> ns.FileInfo:
    """Creates or replaces a link, or returns the identical one at the path. Refuses a second link
    to an image, because two volumes would not fence each other."""
    link = request.link
    _check_link(link)
    if request.length % SECTOR_SIZE:
        raise RefusalError(
            ns.kFileLengthNotSupported,
            f"rbd:{link.name} has {request.length} bytes, which is not a multiple of "
            f"{SECTOR_SIZE}; extend it with `rbd resize`",
        )
    file_id = get_u64(txn, Space.LINKS, linked.key(link))
    for path, info in tree.by_id(txn, [file_id] if file_id else []).values():
        if info.fileStatus == ns.kFileDeleting:
            continue
        _check_repetition(path, info, request)
        tree.check_owner(info, path, caller)
        if info.link.user != link.user:
            return _replace(txn, caller, request, clock)
        if (info.link.name, info.length) != (link.name, request.length):
            info.link.name, info.length = link.name, request.length
            tree.put(txn, info)
        return info
    if request.usedBy:
        raise RefusalError(
            ns.kFileOccupied,
            f"rbd:{link.name} is in use by {request.usedBy[:256]}; stop that client, and check "
            "with `rbd status` and `rbd lock list`",
        )
    if request.HasField("replaces"):
        return _replace(txn, caller, request, clock)
    new = files.NewFile(request.fileName, ns.INODE_PAGEFILE, request.length)
    info = files.create(txn, caller, new, clock.date_us)
    info.link.CopyFrom(link)
    info.ClearField("poolset")
    # An older MDS would serve the record as an empty volume. No client opens one without a chunk
    # size, which limits.resolved adds to this server's replies.
    info.chunkSize = 0
    tree.put(txn, info)
    txn.put(Space.LINKS, linked.key(link), u64(info.id))
    return info


def _replace(
    txn: Transaction, caller: rules.Caller, request: ns.CreateLinkRequest, clock: leases.Clock
) -> ns.FileInfo:
    """Gives a volume that is not open another link. Clients whose leases have expired are stopped
    when they return (openings.py). A recorded writer stays, so that the next one blocklists it."""
    found = tree.find_volume(txn, request.fileName, caller)
    info, link, seen = found.info, request.link, request.replaces
    states.check(txn, found, Operation.CONFIGURE)
    if not info.HasField("link") or info.id != request.fileId:
        raise RefusalError(ns.kFileExists, f"{found.path} is another volume now")
    in_use.refuse_open(txn, found, clock)
    if (info.link.generation, info.link.writer) != (seen.generation, seen.writer):
        raise RefusalError(ns.kFileOccupied, f"{found.path} has changed meanwhile; try again")
    if info.link.HasField("snapshotId") != link.HasField("snapshotId"):
        raise RefusalError(
            ns.kNotSupported,
            f"rbd:{link.name} cannot replace rbd:{info.link.name}, because only one of them is a "
            "read-only snapshot; link it under another name",
        )
    linked.forget(txn, info)
    info.rewrites += 1
    info.link.CopyFrom(link)
    info.link.generation = info.rewrites
    if seen.writer:
        info.link.writer = seen.writer
    info.length = request.length
    epochs.raise_epoch(txn, info)
    txn.put(Space.LINKS, linked.key(link), u64(info.id))
    return info


def _check_link(link: ns.RbdLink) -> None:
    for field, limit in BYTES_MAX.items():
        value = getattr(link, field)  # bytes if it is not UTF-8
        if not isinstance(value, str) or not value.isprintable() or len(value.encode()) > limit:
            raise RefusalError(
                ns.kParaError, f"the link's {field} must be printable text of at most {limit} bytes"
            )
        if not value and field != "poolNamespace":
            raise RefusalError(ns.kParaError, f"the link's {field} is empty")
    if not link.HasField("poolId") or link.poolId < 0 or link.HasField("writer") or link.generation:
        raise RefusalError(
            ns.kParaError, "a new link must have a pool ID, and no writer or generation"
        )


def _check_repetition(path: str, info: ns.FileInfo, request: ns.CreateLinkRequest) -> None:
    taken = f"rbd:{request.link.name} is already linked as"
    if old := info.originalFullPathName:
        raise RefusalError(
            ns.kFileExists,
            f"{taken} the deleted volume {old}; recover that volume, or run: "
            f"copygate volume delete {old} --permanent --id {info.id}",
        )
    if path != request.fileName:
        raise RefusalError(ns.kFileExists, f"{taken} {path}")
    if info.link.user != request.link.user and not request.HasField("replaces"):
        raise RefusalError(
            ns.kFileExists,
            f"{taken} {path} with the Ceph user {info.link.user}; use --replace to change it",
        )


def update(txn: Transaction, caller: rules.Caller, request: ns.UpdateLinkRequest) -> str:
    """Applies a gateway's report. Returns the Ceph address that may write, or ""."""
    found = tree.find_open_to_io(txn, request.fileName, caller)
    info, before = found.info, found.info.SerializeToString()
    if info.id != request.fileId:
        raise RefusalError(ns.kFileNotExists, f"{found.path} is another volume now")
    if not info.HasField("link"):
        raise RefusalError(ns.kNotSupported, f"{found.path} is not a linked volume")
    states.check(txn, found, Operation.CONFIGURE)
    if request.HasField("generation") and request.generation != info.link.generation:
        raise RefusalError(ns.kEpochTooOld, f"{found.path} is linked to another image now")
    if request.name:
        info.link.name = _printable(request.name)
    if request.HasField("length"):
        rules.check_extension(0, request.length)
        info.length = request.length
    if request.released == info.link.writer:
        info.link.ClearField("writer")
    if request.writer:
        _check_address(request.writer)
        if info.link.HasField("snapshotId"):
            raise RefusalError(ns.kNotSupported, f"{found.path} is linked to a read-only snapshot")
        epochs.check(txn, info, request.epoch, exactly=True)
        info.link.writer = info.link.writer or request.writer
    if info.SerializeToString() != before:
        tree.put(txn, info)
    return info.link.writer


def _printable(name: bytes) -> str:
    """Ceph accepts any bytes in a name."""
    text = "".join(c if c.isprintable() else "?" for c in name[:4096].decode(errors="replace"))
    return text.encode()[: BYTES_MAX["name"]].decode(errors="ignore")


def _check_address(address: str) -> None:
    """The next writer blocklists the address. Without a nonce, Ceph would block a whole host,
    and an address with a port is that of a Ceph daemon."""
    match = _ADDRESS.fullmatch(str(address))
    try:
        if match and int(match[3]) < 2**32:
            ipaddress.ip_address(match[1] or match[2])
            return
    except ValueError:
        pass
    raise RefusalError(
        ns.kParaError, f"{address[:100]!r} is not a Ceph client address such as 10.0.0.1:0/12345"
    )
