# SPDX-License-Identifier: BSD-3-Clause
"""The index of the volumes that are linked to Ceph RBD images, and their recorded writers."""

from gateway.mds.store import Space, Transaction, get_u64, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.volumes import tree
from gateway.proto import nameserver2_pb2 as ns


def key(link: ns.RbdLink) -> bytes:
    """The key in Space.LINKS. Renaming the image or its pool does not change it."""
    snapshot = link.snapshotId if link.HasField("snapshotId") else ""
    return f"{link.fsid}\0{link.poolId}\0{link.poolNamespace}\0{link.imageId}\0{snapshot}".encode()


def refuse_unfenced(found: tree.Found) -> None:
    """Refuses to remove the only record of a gateway that can still write to the image."""
    if writer := found.info.link.writer:
        raise RefusalError(
            ns.kCommonFileDeleteError,
            f"the gateway with the Ceph address {writer} has not closed {found.path} and could "
            f"still write to its image; to fence it, run: copygate volume unlink {found.path}",
        )


def forget(txn: Transaction, info: ns.FileInfo) -> None:
    """The volume has been purged, or gets another image. Its image may already have a new link."""
    if info.HasField("link") and get_u64(txn, Space.LINKS, key(info.link)) == info.id:
        txn.delete(Space.LINKS, key(info.link))


def reindex(txn: Transaction) -> None:
    """Restores the records of Space.LINKS from the volumes."""
    for _, info in tree.volumes(txn).values():
        if info.HasField("link") and info.fileStatus != ns.kFileDeleting:
            txn.put(Space.LINKS, key(info.link), u64(info.id))
