# SPDX-License-Identifier: BSD-3-Clause
"""Backup objects in an S3 bucket."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict
from datetime import timedelta
from typing import Any

import obstore
from obstore.exceptions import BaseError
from obstore.store import S3Store
lazy from obstore.store import ObjectStore

from gateway.backup import s3_errors
from gateway.backup.location import parse_bucket
from gateway.backup.s3_settings import Settings
from gateway.backup.store import ArchivedError, Found
from gateway.daemon.backoff import Backoff
from gateway.errors import ConfigError, NotFoundError

PATIENCE = timedelta(minutes=3)
"""A request is retried for so long if the store throttles, fails or cannot be reached."""
FIRST_PATIENCE = timedelta(seconds=20)
"""The same for the first request, because the address may be wrong."""
SILENCE = timedelta(minutes=2)
"""A request without a large body fails if it receives nothing for so long."""
UPLOAD_TIMEOUT = timedelta(minutes=5)
"""For each _UPLOAD_UNIT of an upload. The library does not report the progress of uploads."""
_UPLOAD_UNIT = 8 << 20
_LARGE = 256 << 10
_PAGE = 1000
_RIVALS = 16
"""So many processes can write one object at the same time."""
_DIRECTORIES = ("pieces", "unfinished")
"""These contain only directories."""


def _repeated[Result](request: Callable[[], Result]) -> Result:
    """Retries the transient errors that the library does not."""
    deadline, pauses = time.monotonic() + PATIENCE.total_seconds(), Backoff(0.1, 10, spread=0.5)
    while True:
        try:
            return request()
        except BaseError as error:
            if not s3_errors.is_left_to_caller(error) or time.monotonic() > deadline:
                raise
        time.sleep(pauses.take())


class Window:
    """Limits concurrent uploads to as many as the uplink completes well within their timeout."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._limit = 2
        self._running = 0

    @contextlib.contextmanager
    def slot(self) -> Iterator[None]:
        """Waits until another upload may start, and adapts the limit to its duration."""
        with self._changed:
            self._changed.wait_for(lambda: self._running < self._limit)
            self._running += 1
        began = time.monotonic()
        try:
            yield
        finally:
            used = (time.monotonic() - began) / UPLOAD_TIMEOUT.total_seconds()
            with self._changed:
                if used < 0.1:
                    self._limit = min(self._limit + 1, max(self._limit, 2 * self._running))
                elif used > 0.3:
                    self._limit = max(1, self._limit // 2)
                self._running -= 1
                self._changed.notify_all()


class Clients:
    """The clients of one bucket. The library fixes timeouts and retries for each client."""

    def __init__(self, url: str, settings: Settings, *, rooted: bool) -> None:
        self._bucket, self._prefix = parse_bucket(url)
        self._bucket += "/" * rooted  # the library has no names with a leading slash
        self._settings = settings
        self._made: dict[tuple[timedelta, bool, bool], S3Store] = {}

    def __call__(self, silence: timedelta, *, retry: bool, bulk: bool = True) -> ObjectStore:
        """A client that waits for data for `silence`. Without `retry`, it can delete in `bulk`."""
        key = silence, retry, bulk and not retry
        if key not in self._made:
            self._made[key] = self._make(silence, retry=retry, bulk=key[2])
        return self._made[key]

    def _make(self, silence: timedelta, *, retry: bool, bulk: bool) -> S3Store:
        settings, keys = self._settings, self._settings.keys
        config: Any = {"region": settings.region, "disable_bulk_delete": not bulk}
        if settings.endpoint:  # the library prefers AWS_ENDPOINT_URL_S3 to "endpoint"
            config |= {"endpoint": settings.endpoint, "aws_endpoint_url_s3": settings.endpoint}
        if settings.ignores_variables:  # the library reads these itself
            config |= {"skip_signature": False, "virtual_hosted_style_request": False}
        options: Any = {
            "allow_http": (settings.endpoint or "").startswith("http://"),
            "read_timeout": silence,
            "timeout": max(silence, timedelta(hours=2)),  # a download may be slow
        }
        if settings.ca_bundle:
            options["root_certificate"] = settings.ca_bundle
        # Unlike keys in the configuration, a provider is not mixed with AWS_SESSION_TOKEN.
        provider: Any = keys and (lambda: {**asdict(keys), "expires_at": None})
        try:
            return S3Store(
                self._bucket,
                prefix=self._prefix or None,
                config=config,
                client_options=options,
                retry_config={"max_retries": 1000 * retry, "retry_timeout": PATIENCE},
                credential_provider=provider,
            )
        except (BaseError, ValueError) as error:
            raise ConfigError(
                "an AWS_ environment variable has an invalid value",
                hint="run the command again with --debug to see the value",
            ) from error


class Bucket:
    """A `Store` in a bucket. Errors name it as `url`."""

    def __init__(self, url: str, client: Callable[..., ObjectStore]) -> None:
        """`client` is called like `Clients`."""
        self._url = url
        self._client = client
        self._window = Window()
        self._deletes_in_bulk = True

    @property
    def _patient(self) -> ObjectStore:
        return self._client(SILENCE, retry=True)

    def put(self, name: str, data: bytes) -> None:
        with self._explained("write", name):
            for left in reversed(range(_RIVALS)):
                try:
                    _repeated(lambda: self._put(name, data))
                except BaseError as error:
                    if not left or not s3_errors.is_overtaken(error):
                        raise
                else:
                    return

    def _put(self, name: str, data: bytes) -> None:
        if len(data) < _LARGE:
            obstore.put(self._patient, name, data, use_multipart=False)
            return
        try:
            self._upload(name, data)
        except BaseError as error:
            if not s3_errors.is_timeout(error) or "kind: Connect" in str(error):
                raise
            self._upload(name, data)  # the uplink became slow, and the window is smaller now

    def _upload(self, name: str, data: bytes) -> None:
        client = self._client(UPLOAD_TIMEOUT * -(-len(data) // _UPLOAD_UNIT), retry=True)
        with self._window.slot():
            obstore.put(client, name, data, use_multipart=False)

    def put_first(self, name: str, data: bytes) -> bool:
        with self._explained("write", name):
            try:
                self._first(
                    lambda c: obstore.put(c, name, data, use_multipart=False, mode="create")
                )
            except BaseError as error:
                if s3_errors.classify(error) is s3_errors.Fault.EXISTS:
                    return True
                if s3_errors.status_of(error) == 501 or "NotImplemented" in str(error):
                    return False
                raise
        return True

    def get(self, name: str, *, first: bool = False) -> bytes:
        def read(client: ObjectStore) -> bytes:
            return bytes(obstore.get(client, name).bytes())

        with self._explained("read", name):
            return self._first(read) if first else _repeated(lambda: read(self._patient))

    def has(self, name: str) -> bool:
        try:
            with self._explained("check for an object", name):
                obstore.head(self._patient, name)
        except NotFoundError:
            return False
        return True

    def is_archived(self, name: str) -> bool:
        try:
            with contextlib.suppress(NotFoundError), self._explained("read", name):
                # HEAD succeeds for an archived object.
                _repeated(lambda: obstore.get_range(self._patient, name, start=0, length=1))
        except ArchivedError:
            return True
        return False

    def list(self, prefix: str) -> Iterator[Found]:
        with self._explained("list", prefix):
            for page in obstore.list(self._patient, prefix, chunk_size=_PAGE):
                for one in page:
                    # The library strips the slash from a folder marker, the empty object "NAME/".
                    name = one["path"]
                    is_marker = not one["size"] and name.rpartition("/")[0] in _DIRECTORIES
                    if name.startswith(f"{prefix}/") and not is_marker:
                        yield Found(name, one["size"], one["last_modified"])

    def delete(self, names: Sequence[str]) -> None:
        for start in range(0, len(names), _PAGE):
            page = names[start : start + _PAGE]
            if not (self._deletes_in_bulk and self._delete_in_bulk(page)):
                self._delete_each(page)

    def _delete_in_bulk(self, names: Sequence[str]) -> bool:
        """Stores without DeleteObjects refuse it in many ways, so every failure returns False."""
        try:
            obstore.delete(self._client(FIRST_PATIENCE, retry=False), names)
        except (BaseError, OSError) as error:
            self._deletes_in_bulk = s3_errors.is_transient(error)
            return False
        return True

    def _delete_each(self, names: Sequence[str]) -> None:
        try:
            with self._explained("delete", names[0]):
                _repeated(lambda: obstore.delete(self._patient, names))
        except NotFoundError:  # another process deletes the same objects
            for name in names:
                with contextlib.suppress(NotFoundError), self._explained("delete", name):
                    obstore.delete(self._patient, name)

    def _first[Result](self, request: Callable[[ObjectStore], Result]) -> Result:
        """Retries for a short time. The library would also retry a rejected certificate."""
        deadline = time.monotonic() + FIRST_PATIENCE.total_seconds()
        while True:
            try:
                return request(self._client(FIRST_PATIENCE, retry=False))
            except (BaseError, OSError) as error:
                if not s3_errors.is_transient(error) or time.monotonic() > deadline:
                    raise
            time.sleep(0.5)

    @contextlib.contextmanager
    def _explained(self, action: str, name: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError) as error:
            raise s3_errors.translated(error, action, self._url, name) from error
