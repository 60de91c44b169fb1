# SPDX-License-Identifier: BSD-3-Clause
"""Measures the loads of compare_loads.py. The contenders of a load get the same turns."""

import contextlib
import dataclasses
import itertools
import math
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import compare_loads as loads
import compare_servers as servers
import iscsi
import pairs
from block_loads import ALONE, NBDKIT, OURS, PEER_S, TGTD, Load, Results, Run
from block_neighbours import run_together
from block_servers import Server, Up, peers
from compare_servers import Contender
from compat.releases import build_release
from loads import say
from measure import Job, drop_cached, memory_bytes, process_cpu_seconds
from tls import loopback_bytes
from window import settle

_NEEDED_GIB = 45
_SPAN_GIB = 1
_UNCACHED_GIB = 4  # so that few requests of a turn meet a block that it has read before
_PASS_GIB = 2  # of an uncached sequential read
_LEAST_UNCACHED = 0.75  # of the bytes that are read
_NEIGHBOURS_GIB = 2
_NEIGHBOURS_LOG = "256M"  # so that a short turn spans checkpoints
_RAMP_S = 2
_KEPT_SNAPSHOTS = 2
# These peers do not catch up during a pause, so short turns add up to their steady state.
_LONGEST_S = {loads.CEPH: 10, TGTD: PEER_S, NBDKIT: PEER_S}
_SHORT_ROUNDS, _LONG_ROUNDS, _LONG_S = 6, 4, 8

_TurnsOf = Callable[[str], pairs.Turns]  # by the load's key


@dataclasses.dataclass(frozen=True)
class Comparison:
    """Measures the loads `keys`, and passes the results so far to `save` after each."""

    folder: Path
    build: Path
    keys: Sequence[str]
    rounds: int
    seconds: float | None
    quick: bool
    save: Callable[[Results], None]

    def measure(self) -> None:
        """Each part has its own clusters, with fresh volumes."""
        results: Results = {}
        for part, keys in itertools.groupby(self.keys, lambda key: loads.LOADS[key].table):
            if not self.quick and shutil.disk_usage(self.folder).free < _NEEDED_GIB << 30:
                raise SystemExit(f"{part} needs {_NEEDED_GIB} GiB free; choose another --folder")
            start = self._neighbours if part in (loads.BESIDE, loads.BESIDE_THREE) else self._peers
            with (
                tempfile.TemporaryDirectory(prefix="cgb-", dir=self.folder) as folder,
                start(Path(folder), part) as turns_of,
            ):
                for key in keys:
                    is_long = loads.LOADS[key].seconds >= _LONG_S
                    least = max(self.rounds, _LONG_ROUNDS if is_long else _SHORT_ROUNDS)
                    turns = turns_of(key)
                    if loads.LOADS[key].condition == loads.SNAPSHOTS:
                        for turn in [*turns.values()] * _KEPT_SNAPSHOTS:
                            turn()  # these delete no snapshot yet
                    results[key] = pairs.take_turns(
                        key, turns, 2 if self.quick else least, extends=not self.quick
                    )
                    self.save(results)

    def _size(self, gib: int) -> int:
        return (gib << 30) // (16 if self.quick else 1)

    def _job(self, load: Load, span: int, seconds: float | None = None) -> Job:
        seconds = self.seconds or seconds or (1 if self.quick else load.seconds)
        return Job(
            load.rw,
            f"{load.kib}k",
            load.depth,
            str(span),
            seconds=seconds if load.seconds else None,
            same_offsets=False,
            read_percent=70 if load.rw == "randrw" else None,
        )

    # Against other programs.

    @contextlib.contextmanager
    def _peers(self, folder: Path, part: str) -> Iterator[_TurnsOf]:
        chosen = [loads.LOADS[key] for key in self.keys if loads.LOADS[key].table == part]
        is_large = any(not (load.cached or load.writes) for load in chosen)
        span, size = self._size(_SPAN_GIB), self._size(_UNCACHED_GIB if is_large else _SPAN_GIB)
        with contextlib.ExitStack() as running:
            enter = running.enter_context
            if part == loads.PLUGIN:
                plugin = enter(enter(Up(folder, 1, {"disk": span})).python_plugin("disk"))
                found = {OURS: plugin, NBDKIT: enter(peers(folder, span))[NBDKIT]}
                contenders = {name: Contender(server) for name, server in found.items()}
            else:
                is_engine = part in (loads.ENGINE, loads.DEPLOYED_ENGINE, loads.AGED_ENGINE)
                program = None if is_engine else iscsi.build_initiator(self.build)
                deployed = part in loads.DEPLOYED
                wanted = {OURS: servers.copygate(folder / "ours", size, program, deployed=deployed)}
                if part in (loads.AGAINST_RELEASE, loads.AGED_ENGINE):
                    build = build_release(loads.RELEASE, optimized=True)
                    wanted[loads.RELEASE] = servers.copygate(folder / "old", size, program, build)
                else:
                    wanted[loads.CEPH] = servers.ceph(
                        folder / "ceph", size, program, deployed=deployed
                    )
                if program and any(TGTD in load.against for load in chosen):
                    wanted[TGTD] = servers.plain_tgtd(folder / "tgtd", span, program)
                contenders = {name: enter(contender) for name, contender in wanted.items()}
            for name, contender in contenders.items():
                say(f"  {part}: filling: {name}")
                contender.server.run(Job("write", "1m", 8, str(contender.server.size)))
            settle(folder)
            for contender in contenders.values() if is_large else ():
                contender.drop_cache()  # a virtual disk's host caches what has been read
                contender.server.run(Job("read", "1m", 8, str(contender.server.size)))

            def turns_of(key: str) -> pairs.Turns:
                load = loads.LOADS[key]
                return {
                    name: partial(self._turn, load, name, contenders, itertools.count())
                    for name in (OURS, *load.against)
                }

            yield turns_of

    def _turn(
        self, load: Load, name: str, contenders: Mapping[str, Contender], turns: Iterator[int]
    ) -> Run:
        contender = contenders[name]
        server, span = contender.server, self._size(_SPAN_GIB)
        number = next(turns)
        if load.condition in (loads.SNAPSHOTS, loads.AGED):
            contender.snapshot("create", f"{load.rw}{number}")
            if number >= _KEPT_SNAPSHOTS:
                contender.snapshot("delete", f"{load.rw}{number - _KEPT_SNAPSHOTS}")
        if load.condition == loads.AGED:
            aged = self._size(_PASS_GIB)
            server.run(
                Job("randwrite", "8k", 32, str(aged), io_size=str(aged // 10), same_offsets=False)
            )
            settle(server.folder)
        if is_uncached := not (load.cached or load.writes):
            contender.drop_cache()
        elif load.cached:  # some hosts take unused pages back
            for _ in range(1 if number else 2):  # a first pass bypasses the page cache
                server.run(Job("read", "1m", 8, str(span)))
        is_plain = name in (TGTD, NBDKIT)
        # All contenders get their snapshots equally often.
        is_cut = not self.quick and load.condition != loads.SNAPSHOTS
        seconds = min(load.seconds, _LONGEST_S.get(name, math.inf)) if is_cut else None
        if is_uncached:
            span = server.size if load.seconds else self._size(_PASS_GIB)
        job = self._job(load, span, seconds)
        if load.rw == "randwrite" and name not in _LONGEST_S:
            server.run(job)  # so that the turn writes back as much as it leaves behind
        resting = [pid for one in contenders if one != name for pid in contenders[one].server.pids]
        carried = loopback_bytes()
        run = _run_beside(server, job, resting)
        asked = run["iops"] * job.seconds * (load.kib << 10) if job.seconds else span
        run["network_factor"] = (loopback_bytes() - carried) / asked
        if is_uncached and not self.quick and run["disk_read_bytes"] < _LEAST_UNCACHED * asked:
            raise RuntimeError(f"{name}: {load.title}: too little was read from the disk")
        if load.writes and not is_plain:
            settle(server.folder)
        return run

    # Against the same load alone.

    @contextlib.contextmanager
    def _neighbours(self, folder: Path, part: str) -> Iterator[_TurnsOf]:
        replicas, count = (3, 2) if part == loads.BESIDE_THREE else (1, 4)
        sizes = {f"disk{number}": self._size(_NEIGHBOURS_GIB) for number in range(count)}
        with Up(folder, replicas, sizes, options=("--wal-size", _NEIGHBOURS_LOG)) as up:
            volumes = [up.nbd(name) for name in sizes]
            for volume in volumes:
                volume.run(Job("write", "1m", 8, str(volume.size)))

            def turns_of(key: str) -> pairs.Turns:
                load, other, size = loads.LOADS[key], loads.NEIGHBOURS[key], volumes[0].size
                # Only the first volume is ever quiet, and only the others are ever busy.
                own, others = volumes[:1], volumes[1 : 1 + other.volumes]
                if load.depth > 1:
                    own, others = others, own
                job = dataclasses.replace(self._job(other.load, size), per_second=other.per_second)
                alone = partial(_together, (own, self._job(load, size)))
                return {OURS: partial(alone, (others, job)), ALONE: alone}

            yield turns_of


def _run_beside(server: Server, job: Job, resting: Sequence[int]) -> Run:
    """The cores that the `resting` contenders take are recorded apart from other work."""
    began, before = time.monotonic(), sum(map(process_cpu_seconds, resting))
    run = server.run(job)
    cores = (sum(map(process_cpu_seconds, resting)) - before) / (time.monotonic() - began)
    return run | {
        "resting": cores,
        "disturbance": max(0.0, run["disturbance"] - cores),
        "memory_mib": memory_bytes([*server.pids])[1] / (1 << 20),
    }


def _together(*groups: tuple[Sequence[Server], Job]) -> Run:
    """The run of the first group. A busy load is in its steady state from the start."""
    folder = groups[0][0][0].folder
    if busy := [group for group in groups if group[1].depth > 1]:
        run_together((busy[0][0], dataclasses.replace(busy[0][1], seconds=_RAMP_S)))
    else:
        settle(folder)
    if any("read" in job.rw for _, job in groups):
        drop_cached(folder, sync=False)
    return run_together(*groups)[0]
