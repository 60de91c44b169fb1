# SPDX-License-Identifier: BSD-3-Clause
"""Keeps the certificate of a connection valid for as long as the connection is open."""

import atexit
import contextlib
import logging
import math
import threading
import time
import weakref
from dataclasses import dataclass

from gateway.base.loop import wait
from gateway.errors import CopygateError
from gateway.rpc.endpoint import parse_endpoint
from gateway.security import identity as identities
from gateway.security.identity import Identity
lazy from gateway.base import renewal
lazy from gateway.daemon.run_folder import asked_mds

log = logging.getLogger(__name__)

GRPC_VARIABLE = "COPYGATE_MDS_GRPC"
FIRST_PAUSE_S = 1.0
"""A short command ends before the thread does anything."""
EXIT_S = 2.0
"""A thread that takes longer to end is waiting for the MDS."""

_threads = weakref.WeakKeyDictionary[threading.Thread, threading.Event]()


@dataclass(frozen=True, slots=True)
class Target:
    """An identity and its cluster, with the meanings of the fields of Session."""

    identity: str | None
    mds: str | None
    mds_grpc: str | None = None

    @property
    def grpc_address(self) -> str:
        return self.mds_grpc or ",".join(
            str(parse_endpoint(text.strip(), "--mds").grpc_beside)
            for text in asked_mds(self.mds).split(",")
        )


class Renewer:
    """A thread that runs until `stop`, or until this object is freed. It contacts the MDS only
    when the identity needs an update, so an idle connection causes no traffic."""

    def __init__(self, target: Target) -> None:
        stopped = threading.Event()
        self._stop = weakref.finalize(self, stopped.set)
        self._thread = threading.Thread(None, _run, "renewal", (target, stopped), daemon=True)
        _threads[self._thread] = stopped
        self._thread.start()

    @property
    def is_running(self) -> bool:
        """False in a forked child."""
        return self._thread.is_alive()

    @classmethod
    def start(cls, target: Target) -> Renewer | None:
        """None if there is no identity."""
        found = identities.candidates(target.identity)
        if not found:
            return None
        # The program may change its working directory or its environment.
        return cls(Target(str(found[0].absolute()), target.mds, target.mds_grpc))

    def stop(self) -> None:
        self._stop()


@atexit.register
def _end_threads() -> None:
    """OpenSSL frees its locks when the process exits, which crashes a thread that still uses it."""
    deadline = time.monotonic() + EXIT_S
    for thread in filter(None, (found() for found in _threads.keyrefs())):
        if thread.is_alive():
            _threads[thread].set()
            thread.join(max(0, deadline - time.monotonic()))


def needs_repair(target: Target) -> bool:
    """Whether there is an identity whose certificate or authority is not valid now."""
    with contextlib.suppress(CopygateError):
        identity = identities.find(target.identity)
        return identity is not None and not identity.read().is_current
    return False


def repair(target: Target) -> None:
    """Renews an identity that could not connect otherwise. Its use reports any failure."""
    with contextlib.suppress(CopygateError):
        if needs_repair(target) and (identity := identities.find(target.identity)) is not None:
            _renew_if_due(identity, target, quiet=False)


def _run(target: Target, stopped: threading.Event) -> None:
    identity, pause_s, warned_s = None, FIRST_PAUSE_S, -math.inf
    while not stopped.wait(pause_s):
        try:
            identity = identity or identities.find(target.identity)
            assert identity is not None  # noqa: S101 - it is named
            quiet = time.monotonic() - warned_s < renewal.WARNING_INTERVAL_S
            if renewal.needs_update(identity) and _renew_if_due(identity, target, quiet=quiet):
                warned_s = time.monotonic()
            pause_s = renewal.pause_s(identity)
        except (CopygateError, RuntimeError) as error:  # RuntimeError: the interpreter is exiting
            log.debug("cannot renew the identity in %s: %s", target.identity, error)
            pause_s = renewal.CHECK_IN_S


def _renew_if_due(identity: Identity, target: Target, *, quiet: bool) -> bool:
    address = target.grpc_address
    # A Unix socket may belong to another cluster than the default identity.
    quiet |= address.startswith("unix:")
    return wait(renewal.renew_if_due(identity, address, quiet=quiet))
