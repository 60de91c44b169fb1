# SPDX-License-Identifier: BSD-3-Clause
"""Takes snapshots of the volumes that the clients write, alone and in groups, reads them, now and
again, and deletes them. Each line of the notes is one that was taken."""

import asyncio
import json
import random
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass

from support.waiting import LIMIT_S, eventually

from chaos.beside import Beside, arguments, begin, until_known
from chaos.client import parse_layout
from chaos.cluster import LAYOUT
from chaos.history import CELL, value_of
from chaos.linear import Op, Span, when
from gateway.client.mds import MdsClient
from gateway.core import Client
from gateway.errors import ExistsError, NotFoundError, UnavailableError

VOLUMES = ("one", "two")
_MOST = 3  # moments whose snapshots are there at once
_LOST = "lost"


@dataclass
class Moment:
    """Snapshots of one moment: the values of all cells, by volume. Times as in the history."""

    name: str
    asked: int
    answered: int
    shown: dict[str, list[int]]


def _read(client: Client, path: str) -> list[int]:
    layout = parse_layout(LAYOUT)
    values = []
    # Without the metadata server a snapshot is not read for longer than a lease: it may be deleted.
    patience = {"open_timeout": LIMIT_S, "io_timeout": LIMIT_S}
    with client.open_volume(path, read_only=True, **patience) as volume:
        for cell, count in layout.runs(16):
            data = volume.pread(count * CELL, layout.offset(cell))
            values += [value_of(cell + i, data[i * CELL : (i + 1) * CELL]) for i in range(count)]
    return values


async def await_final(metadata: MdsClient, volume: str, name: str) -> None:
    """Waits until a snapshot does not change any more."""

    async def final() -> bool:
        try:
            listed = await metadata.list_snapshots(volume)
        except UnavailableError:
            return False
        found = [s for s in listed if s.name == name and not s.is_being_deleted]
        if not found:
            raise NotFoundError(f"{volume}@{name} is gone")
        return not found[0].is_pending

    await eventually(final, f"{volume}@{name} to be final", interval=0.1)


class Photographer:
    """Does it, through both of the metadata server's doors."""

    def __init__(self, client: Client, metadata: MdsClient, prefix: str) -> None:
        self._client, self._metadata, self._prefix = client, metadata, prefix
        self._pick = random.Random(prefix)
        self._kept: list[Moment] = []
        self._taken = 0

    async def take(self) -> Moment:
        """NotFoundError: the metadata server has been restored from a backup meanwhile, or an empty
        one is in its place."""
        self._taken += 1
        name = f"{self._prefix}-{self._taken}"
        volumes = self._pick.choice((*((volume,) for volume in VOLUMES), VOLUMES))
        paths = [f"{volume}@{name}" for volume in volumes]
        asked = time.monotonic_ns()
        await until_known(lambda: self._metadata.create_snapshots(paths), ExistsError)
        for volume in volumes:
            await await_final(self._metadata, volume, name)
        moment = Moment(name, asked, time.monotonic_ns(), await self._look(paths))
        self._kept.append(moment)
        return moment

    async def _look(self, paths: Sequence[str]) -> dict[str, list[int]]:
        return {
            path.partition("@")[0]: await asyncio.to_thread(_read, self._client, path)
            for path in paths
        }

    async def look_again(self) -> None:
        """AssertionError if one has changed."""
        moment = self._pick.choice(self._kept)
        shown = await self._look([f"{volume}@{moment.name}" for volume in moment.shown])
        assert shown == moment.shown, f"{moment} has become {shown}"

    async def tidy(self, most: int) -> None:
        """Deletes the oldest ones."""
        while len(self._kept) > most:
            moment = self._kept.pop(0)
            for volume in moment.shown:
                path = f"{volume}@{moment.name}"
                with suppress(NotFoundError):
                    await until_known(
                        lambda p=path: self._metadata.delete_snapshot(p), NotFoundError
                    )


async def _main() -> None:
    given = arguments()
    with (
        Client(given.mds, log_level="warning") as client,
        given.notes.open("a", buffering=1) as file,
    ):
        async with MdsClient(given.mds_grpc) as metadata:
            photographer = Photographer(client, metadata, given.prefix)
            stop = begin()
            while not stop.is_set():
                try:
                    taken = await photographer.take()
                    file.write(json.dumps(asdict(taken)) + "\n")
                    await photographer.look_again()
                except NotFoundError as error:
                    file.write(json.dumps({_LOST: str(error)}) + "\n")
                await photographer.tidy(_MOST)
                await asyncio.sleep(0.5)
            await photographer.tidy(0)


class Snapshots(Beside):
    """That process. Histories are those of the round, by volume."""

    def check(
        self,
        histories: Mapping[str, Mapping[int, Sequence[Op]]],
        before: Mapping[str, Mapping[int, int]],
        *,
        forgot: bool,
    ) -> str:
        """AssertionError unless each shows what there was at one moment while it was being taken,
        and none was lost unless there was a metadata server that did not know it. Returns how many
        there were."""
        lines = [json.loads(line) for line in self.notes.read_text().splitlines()]
        lost = [line for line in lines if _LOST in line]
        assert forgot or not lost, lost
        for moment in (Moment(**line) for line in lines if _LOST not in line):
            span = Span(moment.asked, moment.answered)
            for volume, values in moment.shown.items():
                shown = dict(enumerate(values))
                span = span.both(when(histories[volume], shown, before.get(volume)))
            assert span.since <= span.until, (
                f"{moment.name} shows what began at {span.since} and lacks what ended at "
                f"{span.until}: {moment}"
            )
        self.notes.unlink()
        return f"{len(lines) - len(lost)} moments in snapshots"


if __name__ == "__main__":
    asyncio.run(_main())
