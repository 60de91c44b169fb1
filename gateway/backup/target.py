# SPDX-License-Identifier: BSD-3-Clause
"""Where backups go: objects by name, in a directory or a bucket."""

from collections.abc import Iterator, Sequence
from datetime import timedelta
from functools import partial

from gateway.backup import location, s3_settings
from gateway.backup.detached import DetachedStore
from gateway.backup.directory import Directory
from gateway.backup.s3 import Bucket, Clients
from gateway.backup.store import Found, Store

OURS = ("backups", "maps", "pieces", "unfinished", "deleted", "damaged", "history")


class Target:
    """The directory or s3://BUCKET[/PREFIX] that `url` names. Threads can share it.

    `endpoint` and `region` override the AWS_ variables, and an AWS `profile` replaces them.
    `create` creates the directory. With `rooted`, the bucket's keys start with a slash, which names
    here do not have. The methods raise AccessError, NoSpaceError, NotFoundError, StorageError and
    UnansweredError. With `interruptible`, Ctrl-C and cancellation end a wait for the bucket.
    """

    def __init__(
        self,
        url: str,
        *,
        endpoint: str | None = None,
        region: str | None = None,
        profile: str | None = None,
        create: bool = False,
        rooted: bool = False,
        interruptible: bool = False,
    ) -> None:
        self.url = url
        self._store: Store
        if url.startswith(location.S3):
            location.parse_bucket(url)
            load = partial(s3_settings.of_profile, profile) if profile else s3_settings.load
            settings = load(endpoint, region)
            endpoint = settings.endpoint
            self._store = Bucket(url, Clients(url, settings, rooted=rooted))
            if interruptible:
                self._store = DetachedStore(self._store)
        else:
            self._store = Directory(location.parse_directory(url), url, create=create)
        self.place = f"{endpoint} {url}"
        """Equal in all processes that name the target in the same way."""

    def put(self, name: str, data: bytes) -> None:
        """Writes an object atomically and durably."""
        self._store.put(name, data)

    def put_first(self, name: str, data: bytes) -> bool:
        """Writes an object unless it exists. False: the store has no conditional write."""
        return self._store.put_first(name, data)

    def get(self, name: str, *, first: bool = False) -> bytes:
        """The content of an object. `first`: the target has not answered a request yet."""
        return self._store.get(name, first=first)

    def has(self, name: str) -> bool:
        """Whether an object exists."""
        return self._store.has(name)

    def is_archived(self, name: str) -> bool:
        """Whether an object, which must not be empty, is in an archive storage class."""
        return self._store.is_archived(name)

    def list(self, prefix: str) -> Iterator[Found]:
        """The objects whose names start with `prefix` and a slash."""
        return self._store.list(prefix)

    def delete(self, names: Sequence[str]) -> None:
        """Deletes objects. An object that does not exist is no error."""
        self._store.delete(names)

    def delete_parts(self, older: timedelta) -> None:
        """Deletes the incomplete files that killed processes left in a directory."""
        if isinstance(self._store, Directory):
            for prefix in OURS:
                self._store.delete_parts(prefix, older)
