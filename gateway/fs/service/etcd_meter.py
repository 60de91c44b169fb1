# SPDX-License-Identifier: BSD-3-Clause
"""Finds out etcd's size and quota, and frees its space."""

import asyncio
import contextlib
import http.client
import logging
import math
import ssl
import time
from dataclasses import dataclass

import grpc.aio

from gateway.mds.election import EtcdElection
from gateway.mds.store.leadership import put
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd import EtcdConfig
from gateway.rpc.etcd_config import parse_url
from gateway.rpc.etcd_member import STATUS, Member, is_denial
from gateway.rpc.tls import lenient
from gateway.units import format_size

log = logging.getLogger("gateway.fs")

DEFAULT_QUOTA = 2 << 30
"""That of etcd itself."""
COPIED_MAX = 128 << 20
"""By one step of a compaction, which has a thousand keys."""
COMMIT_S = 0.12
"""etcd counts a change when it has committed its batch, every 100 ms."""
TIMEOUT_S = 2.0
COMPACTION_S = 300.0
"""A compaction reads all keys, and pauses after each thousand."""
QUOTA_S = 10.0
_QUOTA = "etcd_server_quota_backend_bytes"
_USED, _FILE = "etcd_mvcc_db_total_size_in_use_in_bytes", "etcd_mvcc_db_total_size_in_bytes"
_ERRORS = (OSError, http.client.HTTPException, KeyError, ValueError)


@dataclass(frozen=True, slots=True)
class Size:
    """In bytes, for the member that is worst off."""

    used: int
    """Including the history."""
    file: int
    quota: int

    @property
    def usable(self) -> float:
        """A small quota needs a larger margin: a compaction first copies the pages that it changes,
        and can so double the file."""
        return min(self.quota, max(0.6 * self.quota, (self.quota - COPIED_MAX) / 0.9))


class Meter:
    """`limit` is the quota that the operator has given, or 0."""

    def __init__(self, election: EtcdElection, limit: int = 0) -> None:
        self._election = election
        self._client = election.client
        self._limit = limit
        self._reported = self._reached = self._peak = 0
        self._overflows = election.overflows
        self._asked_s = -math.inf
        self._asking: asyncio.Future[None] | None = None
        self._errors: dict[str, str] = {}

    @property
    def quota(self) -> int:
        """If none is known, the size at which etcd ran out of space takes its place."""
        known = [one for one in (self._limit, self._reported) if one]
        return min(known, default=self._reached or DEFAULT_QUOTA)

    @property
    def lacks_space(self) -> bool:
        return self._election.lacks_space

    @property
    def problem(self) -> str:
        if self._limit or self._reported:
            return ""
        return (
            f"no member reports its quota at /metrics, so {format_size(self.quota)} is assumed; "
            "see the log of the file metadata service, or start it with --etcd-quota"
        )

    async def measure(self) -> Size | None:
        """Includes all earlier changes. None if no member answers."""
        if time.monotonic() - self._asked_s >= QUOTA_S:
            is_first, self._asked_s = self._asking is None, time.monotonic()
            self._asking = asyncio.ensure_future(self._ask_quota())
            if is_first:
                await self._asking
        await asyncio.sleep(COMMIT_S)
        found = [one for one in await asyncio.gather(*map(self._size, self._client.usable)) if one]
        if not found:
            return None
        used, file = map(max, zip(*found, strict=True))
        self._peak = max(self._peak, file)
        if self._overflows != self._election.overflows:
            self._overflows, self._reached = self._election.overflows, self._peak
        return Size(used, file, self.quota)

    async def compact(self) -> None:
        """Raises CopygateError."""
        key = self._election.keys.trial
        await self._client.compact(await self._client.revision(key), COMPACTION_S)
        for _ in range(2):  # the pages count as free only after later commits
            await self._client.try_txn(et.TxnRequest(success=[put(key, b"")]))
            await asyncio.sleep(COMMIT_S)

    async def defragment(self) -> None:
        """Raises CopygateError."""
        await self._client.tidy(-1)

    async def _ask_quota(self) -> None:
        """Keeps the last answer if there is none."""
        pages = await asyncio.gather(*map(self._metrics, self._client.usable))
        quotas = [page[_QUOTA] for page in pages if page.get(_QUOTA)]
        # A negative quota turns the limit off.
        self._reported = min(
            (one if one > 0 else 1 << 50 for one in quotas), default=self._reported
        )

    async def _size(self, member: Member) -> tuple[int, int] | None:
        try:
            status = await member.ask(STATUS, et.StatusRequest(), et.StatusResponse, TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            page = await self._metrics(member) if is_denial(error) else {}
            return (page[_USED], page[_FILE]) if _USED in page and _FILE in page else None
        return status.db_size_in_use or status.db_size, status.db_size

    async def _metrics(self, member: Member) -> dict[str, int]:
        try:
            page = await asyncio.to_thread(_read_metrics, self._client.config, member.url)
        except _ERRORS as error:
            if self._errors.get(member.url) != str(error):
                log.warning("cannot read the metrics of etcd at %s: %s", member.url, error)
            self._errors[member.url] = str(error)
            return {}
        self._errors.pop(member.url, None)
        return page


def _read_metrics(config: EtcdConfig, url: str) -> dict[str, int]:
    """Before version 3.6, etcd tells its quota only here."""
    address = parse_url(url)
    host, port = address.endpoint.host, address.endpoint.port
    connection = http.client.HTTPConnection(host, port, timeout=TIMEOUT_S)
    if address.tls:
        context = lenient(ssl.create_default_context(cafile=config.ca))
        if config.certificate is not None:
            context.load_cert_chain(config.certificate, config.key)
        connection = http.client.HTTPSConnection(host, port, timeout=TIMEOUT_S, context=context)
    with contextlib.closing(connection):
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    pairs = (line.split(" ", 1) for line in lines if line.startswith((_QUOTA, _USED, _FILE)))
    return {name: int(float(value)) for name, value in pairs}
