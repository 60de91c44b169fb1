# SPDX-License-Identifier: BSD-3-Clause
"""Lets one server run each scheduled job, and hands the record of the sent mail to the others."""

import contextlib
import hashlib
import logging
import socket
import zlib
from collections.abc import Sequence
from itertools import chain
from pathlib import Path

from gateway import filestat
from gateway.base.session import Session
from gateway.errors import CopygateError
from gateway.proto import security_pb2 as sec
from gateway.report.ledger import STATE_FILE
from gateway.rpc.endpoint import Endpoint
from gateway.security.identity import replace_file
from gateway.setup import site_units, state
from gateway.setup.model import ETCD_PORT, MDS_PORT

log = logging.getLogger("gateway.setup")

MAIL = Path("/var/lib/copygate-report")
PROBE_S = 3.0


def is_on_duty(own: str, servers: Sequence[str]) -> bool:
    """That is the first server whose MDS runs. It needs no quorum, so it can report an outage.

    Without any MDS, it is the first whose etcd runs, and then the first that answers at all. Nobody
    is on duty while the machines of a stopped site are being turned off.
    """
    running = (one for one in servers if _probe(Endpoint(one, MDS_PORT).grpc_beside))
    if (first := next(running, None)) is not None or filestat.exists(site_units.STOPPED):
        return first == own
    members = {one: _probe(Endpoint(one, ETCD_PORT)) for one in servers}
    running = (one for one in servers if members[one])
    answering = (one for one in servers if members[one] is not None)
    return next(chain(running, answering), own) == own


def _probe(endpoint: Endpoint) -> bool | None:
    """Whether the port accepts a connection. None if its machine does not answer."""
    try:
        socket.create_connection((endpoint.host, endpoint.port), PROBE_S).close()
    except OSError as error:
        return False if isinstance(error, ConnectionRefusedError) else None
    return True


def exchange_mail_state(mds: Session, directory: Path = MAIL) -> None:
    """Stores this machine's state if that has changed, and otherwise takes the cluster's.

    A failure can only repeat a mail, so it is logged.
    """
    own, mark = directory / STATE_FILE, directory / "shared.sha256"
    try:
        data, record = _read(own), state.get(mds, "mail").record
        if data and hashlib.sha256(data).digest() != _read(mark):
            new = sec.SetupRecord(revision=record.revision + 1, secret=zlib.compress(data))
            state.put(mds, "mail", new, record.revision)
        elif record.secret and (shared := zlib.decompress(record.secret)) != data:
            replace_file(own, data := shared, 0o600)
        else:
            return
        replace_file(mark, hashlib.sha256(data).digest(), 0o600)
    except (CopygateError, OSError, zlib.error) as error:
        log.warning("cannot share the record of the sent mail: %s", error)


def _read(path: Path) -> bytes:
    with contextlib.suppress(FileNotFoundError):
        return path.read_bytes()
    return b""
