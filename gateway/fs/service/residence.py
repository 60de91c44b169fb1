# SPDX-License-Identifier: BSD-3-Clause
"""Notices that a service's machine was cloned together with etcd, which keeps its cluster ID.

Each service records its own home in its directory. If that differs, and no other service shows that
etcd has been in use, etcd may be a clone too.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from pathlib import Path

from google.protobuf.message import DecodeError

from gateway.errors import CopygateError
from gateway.fs.service import home as homes
from gateway.fs.service import ownership, systems
from gateway.mds.election import EtcdElection
from gateway.mds.store import Transaction
from gateway.proto import fs_pb2 as pb

FILE_NAME = "home"
POLL_S = 1.0
WRITES = 3
"""A leader that has been seen to write so often has passed `lead`. An idle one writes too."""


class Residence:
    def __init__(self, directory: Path, election: EtcdElection, prefix: str) -> None:
        self._path = directory / FILE_NAME
        self._election = election
        self._prefix = prefix
        self._here = homes.of_directory(directory)
        self._recorded: pb.Home | None = None
        with contextlib.suppress(OSError, DecodeError):
            if content := self._path.read_bytes():
                self._recorded = pb.Home.FromString(content)

    async def home(self) -> pb.Home:
        """That of the store, with the machine that leads."""
        etcd = f"{await self._election.cluster_id():x} {self._prefix}"
        return pb.Home(etcd=etcd, machine=self._here.machine, cards=self._here.cards)

    def lead(self, txn: Transaction) -> None:
        """In the first transaction of a leader. Call `record` when that is committed."""
        if self._recorded is None:  # a container can begin each start with an empty directory
            is_at_home = homes.is_same_machine(ownership.latest_home(txn), self._here)
        else:
            is_at_home = homes.is_same(self._recorded, self._here)
        if not is_at_home:
            ownership.displace(txn, systems.everything(txn))

    async def follow(self, address: str) -> None:
        """Records the home once another service leads, which has then decided on etcd. The key of a
        leader is cloned too, so that alone is enough only for a new service."""
        seen: set[tuple[int, int]] = set()
        client, keys = self._election.client, self._election.keys
        while self._recorded is None or not homes.is_same(self._recorded, self._here):
            with contextlib.suppress(CopygateError):
                leader, batch = await client.get(keys.leader), await client.get(keys.batch)
                if leader and batch and leader.value.decode() != address:
                    seen = {one for one in seen if one[0] == leader.create_revision}
                    seen.add((leader.create_revision, batch.mod_revision))
                    if self._recorded is None or len(seen) > WRITES:
                        break
            await asyncio.sleep(POLL_S)
        await self.record()

    async def record(self) -> None:
        if self._recorded != self._here:
            self._recorded = self._here
            with contextlib.suppress(OSError):  # then the next start decides again
                await asyncio.to_thread(self._save)

    def _save(self) -> None:
        part = self._path.with_suffix(".part")
        with part.open("wb") as file:
            file.write(self._here.SerializeToString())
            file.flush()
            os.fsync(file.fileno())
        part.replace(self._path)
