# SPDX-License-Identifier: BSD-3-Clause
"""A file system's objects in S3."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Sequence
from datetime import timedelta
from typing import Any

import obstore

from gateway.backup import s3_errors, s3_settings
from gateway.backup.s3 import SILENCE, Clients
from gateway.backup.s3_errors import Fault
from gateway.errors import AccessError, CopygateError
from gateway.fs.data.backend import Bytes, PassingError, ThrottledError
from gateway.fs.data.keys import Keys
from gateway.fs.data.retries import SMALL
from gateway.fs.data.store import MARKER
from gateway.fs.data.threads import Threads
from gateway.fs.layout import Span
from gateway.proto import fs_pb2 as pb

log = logging.getLogger("gateway.fs")

ATTEMPT_MAX = timedelta(minutes=30)
"""The caller ends an attempt sooner."""
PAGE = 1000
SINGLE_DELETIONS = 16
_NOT_SUPPORTED = ("NotImplemented", "NotSupported", "InvalidArgument", "InvalidRequest")


class Bucket:
    """A Store. Its constructor raises ConfigError, and sends no request."""

    def __init__(self, system: pb.FileSystem) -> None:
        self.is_asynchronous = False
        """Whether requests run in the library's threads, where a cancellation ends them. These
        threads abort a process that exits right after a reply, so commands do not use them."""
        self._system = system
        self._threads = Threads()
        self._keys = Keys(s3_settings.load(system.endpoint or None, system.region or None))
        self._clients: tuple[s3_settings.Settings, Clients] | None = None
        self._has_conditions: bool | None = None
        self._client()

    def follow(self, system: pb.FileSystem) -> None:
        """Later attempts go to the endpoint and the region of this record."""
        if (system.endpoint, system.region) != (self._system.endpoint, self._system.region):
            self._keys.move(system.endpoint or None, system.region)
            self._system, self._has_conditions = system, None

    async def refresh_keys(self) -> None:
        await self._keys.refresh(is_urgent=False)

    async def prepare(self) -> None:
        await self.create(MARKER, self._system.name.encode())
        with contextlib.suppress(Exception):  # only for the warning
            if (await self._call("head", MARKER))["version"] not in (None, "null"):
                log.warning(
                    "the bucket has versioning, so deleting files frees no space; add a lifecycle "
                    "rule that expires old versions and delete markers"
                )

    async def create(self, name: str, data: Bytes) -> bool:
        # A store may ignore the condition, so look first until it has been seen to apply one.
        has_looked = not self._has_conditions
        try:
            if has_looked and await self.size(name) is not None:
                return False
        except AccessError:  # Amazon's answer for a missing object, if the keys may not list
            if self._has_conditions is False:
                raise
        is_refused = False
        async with self._explained("write", name):
            if self._has_conditions is not False:
                try:
                    if not await self._put_new(name, data):
                        return False
                except Exception as error:
                    if not (is_refused := _is_refusal(error)):
                        raise
                    self._has_conditions = None
                    if not has_looked:
                        return await self.create(name, data)
            if is_refused or self._has_conditions is False:
                await self._call("put", name, data, use_multipart=False)
        if self._has_conditions is None and (is_refused or len(data) <= SMALL):
            await self._try_condition(name, data)
        return True

    async def _put_new(self, name: str, data: Bytes) -> bool:
        try:
            await self._call("put", name, data, use_multipart=False, mode="create")
        except Exception as error:
            if s3_errors.classify(error) is not Fault.EXISTS:
                raise
            return False
        return True

    async def _try_condition(self, name: str, data: Bytes) -> None:
        """Writes an object again with the same content, which is harmless if it succeeds."""
        try:
            self._has_conditions = not await self._put_new(name, data)
        except Exception as error:  # noqa: BLE001 - the next write tries again
            if _is_refusal(error):
                self._has_conditions = False
        if self._has_conditions is False:
            log.info("the store has no conditional writes, so each write looks for its name first")

    async def get(self, name: str, span: Span | None = None) -> Bytes | None:
        async with self._explained("read", name):
            try:
                if span is None:
                    return await self._whole(name)
                try:
                    return memoryview(
                        await self._call("get_range", name, start=span[0], end=span[1])
                    )
                except Exception as error:
                    if s3_errors.status_of(error) != 416 and "NotPartial" not in str(error):
                        raise
                return (await self._whole(name))[span[0] : span[1]]  # too short, or no ranges
            except FileNotFoundError as error:
                if s3_errors.code_of(error) != "NoSuchKey":
                    raise
                return None

    async def _whole(self, name: str) -> memoryview:
        reply = await self._call("get", name)
        if self.is_asynchronous:
            return memoryview(await reply.bytes_async())
        return memoryview(await self._threads.run(reply.bytes))

    async def size(self, name: str) -> int | None:
        async with self._explained("check for an object", name):
            try:
                return int((await self._call("head", name))["size"])
            except FileNotFoundError:
                return None
            except Exception as error:
                if s3_errors.is_transient(error):
                    raise
        data = await self.get(name)  # the reply to HEAD has no error code
        return None if data is None else len(data)

    async def list(self, prefix: str) -> Sequence[tuple[str, int]]:
        """The library repeats a page that fails, so that a long listing need not begin again."""
        found: list[tuple[str, int]] = []
        async with self._explained("list", prefix):
            pages = obstore.list(
                self._client(SILENCE, retry=True), self._key(prefix), chunk_size=PAGE
            )
            while page := await (
                anext(pages, None) if self.is_asynchronous else self._threads.run(next, pages, None)
            ):
                found += ((one["path"].partition("/")[2], one["size"]) for one in page)
        return [(name, size) for name, size in found if name]

    async def delete(self, names: Sequence[str]) -> None:
        if len(names) > 1:
            async with self._explained("delete", names[0]):
                try:  # this also raises if the reply has an error for one of the keys
                    await self._call("delete", names)
                except Exception as error:  # stores without bulk deletion refuse it in many ways
                    if s3_errors.classify(error) is Fault.THROTTLED:
                        raise
                else:
                    return
        for first in range(0, len(names), SINGLE_DELETIONS):
            deleting = map(self._delete_one, names[first : first + SINGLE_DELETIONS])
            for outcome in await asyncio.gather(*deleting, return_exceptions=True):
                if outcome is not None:
                    raise outcome

    async def _delete_one(self, name: str) -> None:
        async with self._explained("delete", name):
            try:
                await self._call("delete", name)
            except FileNotFoundError as error:
                if s3_errors.code_of(error) != "NoSuchKey":
                    raise

    async def destroy(self) -> None:
        names = [name for name, _ in await self.list("") if name != MARKER]
        for first in range(0, len(names), PAGE):
            async with asyncio.timeout(SILENCE.total_seconds()):
                await self.delete(names[first : first + PAGE])
        async with asyncio.timeout(SILENCE.total_seconds()):
            await self.delete([MARKER])

    async def free_bytes(self) -> int | None:
        return None

    def close(self) -> None:
        """There is no lasting connection."""

    def _key(self, name: str) -> str:
        return f"{self._system.uuid}/{name}"

    def _client(
        self, silence: timedelta = ATTEMPT_MAX, *, retry: bool = False, bulk: bool = False
    ) -> Any:
        settings = self._keys.settings
        if self._clients is None or self._clients[0] is not settings:
            self._clients = settings, Clients(self._system.data, settings, rooted=False)
        return self._clients[1](silence, retry=retry, bulk=bulk)

    async def _call(
        self, method: str, names: str | Sequence[str], *args: Any, **options: Any
    ) -> Any:
        is_one = isinstance(names, str)
        keys = self._key(names) if isinstance(names, str) else [*map(self._key, names)]
        args = (self._client(bulk=not is_one), keys, *args)
        if self.is_asynchronous:
            return await getattr(obstore, f"{method}_async")(*args, **options)
        return await self._threads.run(getattr(obstore, method), *args, **options)

    @contextlib.asynccontextmanager
    async def _explained(self, action: str, name: str) -> AsyncIterator[None]:
        used = self._keys.settings
        try:
            yield
        except CopygateError:
            raise
        except Exception as error:  # the library also turns its own failures into exceptions
            fault = s3_errors.classify(error)
            told = s3_errors.translated(error, action, self._system.data, self._key(name))
            told = reworded(told)
            if fault is Fault.NOT_FOUND:
                code = s3_errors.code_of(error) or "HTTP status 404, but not from S3"
                told.message = f"cannot {action} at the data store: {code}"
                told.hint = "check that the bucket exists at this endpoint"
            elif fault is Fault.LASTING:
                await self._keys.refresh(is_urgent=True)
                fault = fault if self._keys.settings is used else Fault.TRANSIENT
            if fault in (Fault.TRANSIENT, Fault.THROTTLED):
                kind = PassingError if fault is Fault.TRANSIENT else ThrottledError
                told = kind(told.message, context=told.context, hint=told.hint)
            raise told from error


def _is_refusal(error: Exception) -> bool:
    """Whether the store may have refused a write for its condition."""
    return s3_errors.status_of(error) == 501 or s3_errors.code_of(error) in _NOT_SUPPORTED


def reworded(error: CopygateError) -> CopygateError:
    """The errors that file systems share with backups speak of backups."""
    error.message = error.message.replace("backup target", "data store")
    error.message = error.message.replace("backup directory", "data directory")
    error.hint = "" if "backup" in error.hint else error.hint
    return error
