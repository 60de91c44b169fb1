# SPDX-License-Identifier: BSD-3-Clause
"""Reports through a file that the driver's settings work, so that a probe need not start Python."""

import logging
import threading
import time
from collections.abc import Callable
from pathlib import Path

from gateway import filestat
from gateway.base.session import Session
from gateway.csi.status import message_of
from gateway.errors import CopygateError, InvalidArgumentError, UnavailableError
from gateway.rpc.endpoint import Endpoint, parse_endpoint
from gateway.rpc.sockets import accepts

log = logging.getLogger("gateway.csi")

RETRY_S = 2.0


def withdraw(file: Path) -> None:
    """Removes the file of an earlier run."""
    if not filestat.is_dir(file.parent) or (
        filestat.exists(file) and (not filestat.is_file(file) or file.stat().st_size)
    ):
        raise InvalidArgumentError(
            f"{file} cannot be the --ready-file", hint="name a new file in an existing directory"
        )
    file.unlink(missing_ok=True)


def announce(
    file: Path, session: Session, call: Callable[[], object], nbd_server: Endpoint | None = None
) -> None:
    """Creates the file in the background, once the servers listen and `call` has succeeded. A later
    outage does not remove it."""

    def wait() -> None:
        problem = ""
        while True:
            try:
                _require_servers(session.mds, nbd_server)
                call()
                file.touch()
            except (CopygateError, OSError) as error:
                if problem != (problem := message_of(error)):
                    log.warning("not ready: %s", problem)
                time.sleep(RETRY_S)
            else:
                log.info("ready")
                return

    threading.Thread(target=wait, name="readiness", daemon=True).start()


def _require_servers(mds: str, nbd_server: Endpoint | None) -> None:
    """Calls can succeed with a wrong `mds`, because gRPC can have its own address."""
    if not any(accepts(parse_endpoint(text.strip(), "--mds")) for text in mds.split(",")):
        raise UnavailableError(f"no metadata server listens at {mds}")
    if nbd_server is not None and not accepts(nbd_server):
        raise UnavailableError(f"no NBD server listens at {nbd_server}")
