# SPDX-License-Identifier: BSD-3-Clause
"""Creates and removes volumes that are linked to Ceph RBD images."""

from __future__ import annotations

from gateway.base.session import Session
from gateway.records import Volume


def link(session: Session, path: str, image: str, user: str) -> Volume:
    """Creates a link, or returns the identical one at the path."""
    from gateway.volumes import rbd  # noqa: PLC0415 - slow import

    request = rbd.look_up(image, user)
    request.fileName = path
    return Volume.of(session.call(request).fileInfo)
