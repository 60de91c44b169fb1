# SPDX-License-Identifier: BSD-3-Clause
"""Private clones in which read-only nodes replay a file system's journal.

The volume itself stays unchanged, and no node waits for another. The names are recorded with the
grant before the objects exist, and the end of the grant turns them into garbage.
"""

import contextlib

from gateway.api.clones import Clones
from gateway.csi.catalog import GARBAGE, Catalog
from gateway.csi.publications import Publications
from gateway.csi.reaper import SCRATCH
from gateway.csi.snapshots import take
from gateway.errors import ExistsError, FencedError


def create_clone(catalog: Catalog, volume_id: str, node: str, token: str) -> str:
    """Returns the clone of this grant, which may exist already. Raises FencedError."""
    publications = Publications(catalog)
    snapshot, clone = publications.reserve_replay(volume_id, node, token)
    try:
        take(catalog, snapshot)
        with contextlib.suppress(ExistsError):
            Clones(catalog.session).create(snapshot, clone)
    finally:
        try:
            publications.grant(volume_id, node, token)
        except FencedError:  # the reaper may have looked for the objects before they existed
            catalog.change({GARBAGE + snapshot: b"", GARBAGE + clone: SCRATCH})
            raise
    return clone
