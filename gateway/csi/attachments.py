# SPDX-License-Identifier: BSD-3-Clause
"""The grants of nodes as an administrator sees them."""

import builtins
from dataclasses import dataclass

from gateway.base.session import Session
from gateway.csi.catalog import PUBLISHED, Catalog
from gateway.csi.publications import Publications
from gateway.errors import NotFoundError
from gateway.proto.csi_records_pb2 import Grant, PublicationRecord

_STATES = {Grant.PREPARING: "attaching", Grant.ACTIVE: "attached", Grant.REVOKED: "detaching"}


@dataclass(frozen=True)
class Attachment:
    """A node's right to use a volume."""

    volume: str
    node: str
    read_only: bool
    state: str


class Attachments:
    """Works with or without a running controller. Never creates the directory."""

    def __init__(self, session: Session, directory: str) -> None:
        self._catalog = Catalog(session, directory)
        try:
            self._catalog.volumes.list(self._catalog.directory, limit=1)
        except NotFoundError as error:
            error.hint = "give the driver's directory with --directory"
            raise

    def list(self) -> builtins.list[Attachment]:
        return [
            Attachment(volume, node, grant.read_only, _STATES[grant.state])
            for volume, stored in self._catalog.scan(PUBLISHED)
            for node, grant in sorted(PublicationRecord.FromString(stored).nodes.items())
        ]

    def find(self, node: str, volume: str | None) -> builtins.list[Attachment]:
        """The node's attachment of a volume, or all its attachments. Raises NotFoundError."""
        volume = volume and volume.strip("/")
        found = [one for one in self.list() if one.node == node and volume in (None, one.volume)]
        if not found:
            what = "no volume is" if volume is None else f"the volume {volume} is not"
            raise NotFoundError(
                f"{what} attached to the node {node}",
                hint=f"see: copygate csi attachment list --directory {self._catalog.directory}",
            )
        return found

    def withdraw(self, attachment: Attachment) -> None:
        """Returns when the node cannot write the volume any more."""
        Publications(self._catalog).unpublish(attachment.volume, attachment.node)
