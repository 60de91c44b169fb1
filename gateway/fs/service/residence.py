# SPDX-License-Identifier: BSD-3-Clause
"""Notices that a service's machine was cloned together with etcd, which keeps its cluster ID.

Each service records its own home in its directory. If that is missing or differs, and no other
service shows that etcd has been in use, etcd may be a clone too.
"""

import asyncio
import contextlib
import os
from pathlib import Path

from google.protobuf.message import DecodeError

from gateway.errors import CopygateError
from gateway.fs.service import home as homes
from gateway.fs.service import ownership, systems
from gateway.mds.election import ASSURE_S, EtcdElection
from gateway.mds.store import Transaction
from gateway.proto import fs_pb2 as pb

FILE_NAME = "home"
POLL_S = 0.25
WRITES = 3
"""A leader that has been seen to write so often has passed `lead`. An idle one writes too."""
FIRST_S = 2 * ASSURE_S


class Residence:
    def __init__(self, directory: Path, election: EtcdElection, prefix: str) -> None:
        self._path = directory / FILE_NAME
        self._election = election
        self._prefix = prefix
        self._here = homes.of_directory(directory)
        self._recorded: pb.Home | None = None
        self._has_recorded = asyncio.Event()
        with contextlib.suppress(OSError, DecodeError):
            if content := self._path.read_bytes():
                self._recorded = pb.Home.FromString(content)

    async def home(self) -> pb.Home:
        """That of the store."""
        return pb.Home(etcd=f"{await self._election.cluster_id():x} {self._prefix}")

    @property
    def _is_at_home(self) -> bool:
        return self._recorded is not None and homes.is_same(self._recorded, self._here)

    def lead(self, txn: Transaction) -> None:
        """In the first transaction of a leader. Call `record` when that is committed."""
        if not self._is_at_home:
            ownership.displace(txn, systems.everything(txn), self._here)

    async def follow(self, address: str) -> None:
        """Records the home once another service leads, which has then decided on etcd. The key of a
        leader is cloned too, so only its writes count. For a new service, one is enough."""
        seen: set[tuple[int, int]] = set()
        client, keys = self._election.client, self._election.keys
        while not self._is_at_home:
            with contextlib.suppress(CopygateError):
                leader, batch = await client.get(keys.leader), await client.get(keys.batch)
                if leader and batch and leader.value.decode() != address:
                    seen = {one for one in seen if one[0] == leader.create_revision}
                    seen.add((leader.create_revision, batch.mod_revision))
                    if len(seen) > (1 if self._recorded is None else WRITES):
                        break
            await asyncio.sleep(POLL_S)
        await self.record()

    async def settle(self) -> None:
        """Precedes the report of being ready, after which the leader may be stopped."""
        if self._recorded is None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._has_recorded.wait(), FIRST_S)

    async def record(self) -> None:
        if self._recorded != self._here:
            self._recorded = self._here
            with contextlib.suppress(OSError):  # then the next start decides again
                await asyncio.to_thread(self._save)
        self._has_recorded.set()

    def _save(self) -> None:
        part = self._path.with_suffix(".part")
        with part.open("wb") as file:
            file.write(self._here.SerializeToString())
            file.flush()
            os.fsync(file.fileno())
        part.replace(self._path)
