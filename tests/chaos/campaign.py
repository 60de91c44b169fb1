#!/usr/bin/env python3
# SPDX-License-Identifier: BSD-3-Clause
"""Everything that can go wrong, at random moments, under a load that checks every answer.

Each round runs clients on a cluster of hosts (network namespaces), hurts it by a schedule that is
drawn from the seed, and waits after each episode until IO goes on for every client everywhere,
which it must within --resume seconds. Then it stops the clients, reads everything back, checks that
the history of each block of 512 bytes is that of a register, stops the chunkservers, and compares
their replicas byte for byte. With --snapshots these are taken meanwhile, and each has to show one
moment of that history. Further volumes have old snapshots, which are read from every replica. With
--secured the cluster uses TLS, and renews certificates in each round.

    python tests/chaos/campaign.py --rounds 20 --seed 1
"""

import argparse
import contextlib
import math
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Collection
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from support.waiting import LIMIT_S, wait_until

from chaos import network as chaos_network
from chaos import replicas as chaos_replicas
from chaos.aging import AGED, BARE
from chaos.beside import Beside
from chaos.cluster import ClientProcess, Cluster, Role
from chaos.disks import own_mounts
from chaos.faults import Action, Hand
from chaos.history import operations
from chaos.linear import Op, check, still_in_doubt
from chaos.metadata import SHARING
from chaos.network import Network
from chaos.overrun import VOLUME as FILLER
from chaos.schedule import Episode, Site, draw, majority_serves, meets_outdated_replicas
from chaos.secured import SKEW_MAX_S, Identities
from chaos.snapshots import Snapshots
from chaos.streams import STREAM
from chaos.volumes import VolumeChanges

_APPS = ("app1", "app2")
# Seconds in which IO goes on during an outage of one chunkserver of three.
FAILOVER_S = 3.0
# And for how long it may wait for a replica that is behind, where another one is away.
CATCH_UP_S = 60.0
# Zones x chunkservers in each. A zone has as many disks as a copyset has replicas.
SHAPES = ("3x3", "4x3")
# Two zones, and a witness. A replica that continues alone may have to wait for a new MDS.
PAIR, PAIR_FAILOVER_S = "2x3", 15.0


class ProblemError(AssertionError):
    """What the cluster must not do."""


class Campaign:
    """One cluster over all rounds."""

    def __init__(self, folder: Path, seed: int, options: argparse.Namespace) -> None:
        self._folder = folder
        self._seed = seed
        self._options = options
        self._hosts = [f"cs{i + 1}" for i in range(options.chunkservers)]
        self._metadata = SHARING[: options.metadata_servers]
        count = options.zone_count
        self._witness = SHARING[2] if options.shape == PAIR else None
        self._zones = {
            f"zone{i + 1}": [*SHARING[i : i + 1], *self._hosts[i::count]] for i in range(count)
        }
        self._volumes: VolumeChanges | None = None
        self._snapshots: Snapshots | None = None
        self._aging: Beside | None = None
        self._streams: Beside | None = None
        self._overruns: list[int] = []  # the state copies that followed each
        hosts = [*self._metadata, *self._hosts, *_APPS, *filter(None, [self._witness])]
        self._network = Network(hosts, folder, seed=seed)
        # With one replica a disk that fails is the end of its data.
        self._breakable = self._hosts[-1:] if options.replicas > 1 else []
        self._clients: dict[str, ClientProcess] = {}
        self._held: dict[str, dict[int, int]] = {}  # volume -> cell -> value
        self._doubts: dict[str, dict[int, list[Op]]] = {}
        self._cluster: Cluster | None = None
        volumes = sorted({role.volume for role in self._roles()})
        self._identities = Identities(folder, _APPS, volumes) if options.secured else None
        self._began = time.monotonic()
        self.slowest_s = 0.0
        self.operations = 0

    # Where a reader is on a chunkserver's host, it reads chunk files itself.
    def _roles(self) -> list[Role]:
        return [
            Role("writer", "app1", "one", "exclusive"),
            Role("reader", self._hosts[0], "one", "read-only", 2),
            Role("left", "app1", "two", "shared", 3),
            Role("right", "app2", "two", "shared", 3),
        ]

    @property
    def _beside(self) -> list[Beside]:
        return [*filter(None, (self._volumes, self._snapshots, self._aging, self._streams))]

    @property
    def cluster(self) -> Cluster:
        """The cluster; there is one while run() runs."""
        assert self._cluster is not None
        return self._cluster

    def say(self, text: str) -> None:
        """One line with the time since the beginning."""
        print(f"[{time.monotonic() - self._began:7.1f} s] {text}", flush=True)

    def run(self) -> None:
        """All rounds; AssertionError or TimeoutError at the first thing that is wrong."""
        options = self._options
        site = Site(
            self._hosts,
            self._breakable,
            [role.name for role in self._roles()],
            _APPS,
            options.replicas,
            membership=options.chunkservers > options.replicas,
            kinds=frozenset(filter(None, options.kinds.split(","))),
            long=options.rounds > 1,
            metadata_servers=self._metadata,
            zones=[*self._zones],
            skew_max_s=SKEW_MAX_S if options.secured else math.inf,
            aging=options.snapshots and options.replicas > 1,
            witness=self._witness or "",
        )
        operator = _APPS[1] if len(self._metadata) > 1 else self._metadata[0]
        with self._network:
            self._cluster = Cluster(
                self._folder,
                self._network,
                self._hosts,
                replica_count=options.replicas,
                megabytes=options.megabytes,
                wal_size=options.wal_size,
                breakable=self._breakable,
                operator=operator,
                metadata_hosts=self._metadata,
                zones=self._zones,
                identities=self._identities,
                witness=self._witness,
            )
            if len(self._metadata) > 1:
                self._volumes = VolumeChanges(self._cluster, "app2", "volumes")
            volumes = {role.volume for role in self._roles()}
            if site.aging:
                volumes |= {AGED, BARE, FILLER, STREAM}
                self._aging = Beside(self._cluster, "app2", "aging")
                self._streams = Beside(self._cluster, "app2", "streams")
            if options.snapshots:
                self._snapshots = Snapshots(self._cluster, "app1", "snapshots")
            kinds = {disk.kind for disk in self._cluster.disks.values()}
            delays = "netem" if self._network.netem else "relay"
            self.say(f"disks: {', '.join(sorted(kinds))}; delays: {delays}")
            try:
                self._cluster.start()
                if self._identities is not None:
                    on_host = partial(self._network.argv, operator)
                    self._identities.start_renewing(on_host, self._cluster.metadata.grpc_address)
                for volume in volumes:
                    self._cluster.create_volume(volume)
                plan = draw(self._seed, site, options.rounds, options.episodes)
                for number, episodes in enumerate(plan, 1):
                    self._round(number, episodes, site)
                if self._overruns and not any(self._overruns):
                    raise ProblemError("no overrun of the logs has led to a state copy")
                self._cluster.stop_chunkservers()
                if len(self._metadata) > 1:
                    records = self._cluster.metadata.check_views()
                    self.say(f"the metadata servers have the {records} records of etcd")
                self._cluster.metadata.stop()
            except (AssertionError, TimeoutError) as error:
                self._held_still(error)
                raise
            finally:
                for client in self._clients.values():
                    with contextlib.suppress(AssertionError):
                        client.kill()
                for beside in self._beside:
                    beside.kill()
                if self._identities is not None:
                    self._identities.close()
                self._cluster.close()

    def _held_still(self, error: BaseException) -> None:
        """With --hold, leaves everything as it is until SIGINT; tells how to look at it."""
        if not self._options.hold:
            return
        where = {host: daemon.pid for host, daemon in self.cluster.chunkservers.items()}
        self.say(f"{error}\nheld; mds: {self.cluster.metadata.first.pid}, {where}; look with")
        print("nsenter --target PID --net --mount copygate " + self.cluster.options, flush=True)
        with contextlib.suppress(KeyboardInterrupt):
            signal.pause()

    def _round(self, number: int, episodes: list[Episode], site: Site) -> None:
        self._clients = {
            role.name: ClientProcess(role, self.cluster, self._seed) for role in self._roles()
        }
        for processes in (self._clients.values(), self._beside):
            for process in processes:
                process.launch()
            for process in processes:
                assert process.daemon is not None
                process.daemon.wait_ready()
        self._wait_for_io("the beginning", LIMIT_S)
        if self._identities is not None:
            self._identities.begin_round()
        for episode in episodes:
            if site.witness and not meets_outdated_replicas(episode, site):
                self.cluster.settle(idle=False)
            self._play(episode, majority_serves(episode, site))
            if self._identities is not None:
                self._identities.observe()
        if self._identities is not None:
            self.say(f"  {self._identities.await_renewals()} certificates were renewed under load")
        for client in self._clients.values():
            client.finish()
            if client.failures:
                raise ProblemError(f"{client.failures} operations of {client.role.name} failed")
        for beside in self._beside:
            beside.finish()
        if self._volumes is not None:
            self.say(f"  {self._volumes.check()}, and all is as it was told")
        kinds = {fault.kind for episode in episodes for fault in episode}
        self._judge(number, forgot=bool(kinds & {"restore-mds", "lose-mds", "wrong-mds"}))

    def _play(self, episode: Episode, serves: bool) -> None:
        text = "; ".join(str(fault) for fault in episode)
        concerned = {name for fault in episode for name in self.cluster.concerned(fault.target)}
        hand = Hand(self.cluster, self._network, self._clients)
        events: list[tuple[float, int, Action]] = []
        for order, fault in enumerate(episode):
            begin, end = hand.actions(fault)
            events.append((fault.begin_s, order, begin))
            if fault.kind == "lose-mds":
                # Whoever has a lease goes on by it at first. IO has to go on without one, too.
                late = fault.begin_s + fault.seconds - 2 * FAILOVER_S
                events.append((late, order, lambda: None))
            if fault.target in self._zones:
                take_over = partial(self._take_over, text, concerned)
                events.append((fault.begin_s + fault.seconds, order, take_over))
            if end is not None:
                events.append((fault.begin_s + fault.seconds, order, end))
        events.sort(key=lambda event: event[:2])
        events.append((events[-1][0], len(episode), hand.finish))
        overrun = episode[0].target if episode[0].kind == "overrun" else None
        copies = self.cluster.state_copies(overrun) if overrun else 0
        # After a snapshot, an overwrite needs space, which a majority of the replicas must have.
        full = {fault.target for fault in episode if fault.kind in {"full", "inodes"}}
        tolerated = 0 if self._witness else 1
        for client in self._clients.values():
            client.may_lack_space = self._options.snapshots and len(full) > tolerated
        began = time.monotonic()
        during = ""
        previous = 0.0
        for at, _, action in events:
            if serves and at - previous > FAILOVER_S:
                took = self._wait_for_io(text, self._options.failover, concerned)
                during += f", {took:.2f} s into it"
            previous = at
            time.sleep(max(0.0, at - (time.monotonic() - began)))
            action()
            for client in self._clients.values():
                client.mark()
        took = self._wait_for_io(text, self._options.resume)
        self.slowest_s = max(self.slowest_s, took)
        kinds = {fault.kind for fault in episode}
        if any(kind.endswith(("-mds", "-zone")) for kind in kinds):
            self.cluster.await_metadata(steady_s=4)  # a client that begins now needs it
        if "sectors" in kinds:
            self.cluster.restart_retired()
        if self.cluster.doubtful:
            self.cluster.readmit()
            kinds.add("wipe")
        if kinds & {"move", "wipe", "overrun"}:
            self.cluster.settle(idle=False)
        if overrun:
            self._overruns.append(self.cluster.state_copies(overrun) - copies)
            during += f"; {self._overruns[-1]} state copies"
        if full:
            self.cluster.await_room()  # two full disks at once refuse data
            for client in self._clients.values():
                client.mark()
            self._wait_for_io(text, self._options.resume)  # which reads the last refusals
        if "rot" in kinds:
            self.cluster.scrub()
        self.say(f"  {text}: IO goes on after {took:.2f} s{during}")

    def _take_over(self, what: str, away: Collection[str]) -> None:
        """Replaces the exclusive writer. The zone stays away until the new one has written."""
        writer = self._clients["writer"]
        writer.kill()
        writer.launch()
        assert writer.daemon is not None
        writer.daemon.wait_ready()
        writer.mark()
        self._wait_for_io(f"a takeover during {what}", self._options.resume, away)
        self.say("  a new writer took over while the zone was away")

    def _wait_for_io(self, what: str, limit_s: float, without: Collection[str] = ()) -> float:
        """Waits until all clients' IO has gone on everywhere, but for those on some hosts; returns
        the seconds since mark(). The limit begins anew while there is no majority without a replica
        that has yet to catch up, since it was away before."""
        deadline = time.monotonic() + limit_s
        latest = deadline + CATCH_UP_S
        waiting = [c for c in self._clients.values() if c.role.host not in without]
        slowest = 0.0
        lacked = False

        def resumed() -> bool:
            nonlocal deadline, slowest, lacked
            for client in list(waiting):
                client.check()
                if client.failures:
                    raise ProblemError(f"{what}: an operation of {client.role.name} failed")
                if (took := client.resume_time()) is not None:
                    slowest = max(slowest, took)
                    waiting.remove(client)
            if waiting and time.monotonic() > deadline:
                stuck = "; ".join(f"{client.role.name}: {client.stuck()}" for client in waiting)
                # It may have caught up a moment ago: the whole limit is due from then on.
                lacks = time.monotonic() < latest and self.cluster.lacks_majority(without)
                if lacks or lacked:
                    lacked = lacks
                    deadline = time.monotonic() + limit_s
                    return False
                unwell = [c for c in self.cluster.copysets() if c["state"] != "healthy"]
                raise ProblemError(f"{what}: no IO within {limit_s:g} s: {stuck}\n{unwell}")
            return not waiting

        limits = 1 + (CATCH_UP_S + 3 * limit_s) / LIMIT_S  # resumed() raises before that
        wait_until(resumed, f"IO after {what}", interval=0.005, limits=limits)
        self.cluster.check(without)
        return slowest

    # After the round.

    def _judge(self, number: int, *, forgot: bool) -> None:
        options = self._options
        readers = self._read_back()
        told = checked = 0
        histories = {}
        before = dict(self._held)
        for volume in sorted({role.volume for role in self._roles()}):
            clients = [c for c in self._clients.values() if c.role.volume == volume]
            lives = [life for c in clients for life in c.lives] + readers[volume].lives
            history = operations(lives, fencing=volume == "one")
            for cell, doubts in self._doubts.get(volume, {}).items():
                history.setdefault(cell, []).extend(doubts)
            problems = check(history, self._held.get(volume))
            if problems:
                raise ProblemError(f"volume {volume}:\n" + "\n".join(problems))
            histories[volume] = history
            self._doubts[volume] = {cell: still_in_doubt(ops) for cell, ops in history.items()}
            self._held[volume] = {
                cell: max((op for op in ops if not op.write), key=lambda op: op.invoked).value
                for cell, ops in history.items()
            }
            told += sum(1 for ops in history.values() for op in ops if op.returned is not None)
            checked += len(history)
        shown = ""
        if self._snapshots is not None:
            shown = self._snapshots.check(histories, before, forgot=forgot) + "; "
        longest = max(client.longest_s for client in self._clients.values())
        self.operations += told
        compared = self._compare()
        self.say(
            f"round {number}/{options.rounds}: {told} operations on {checked} cells linearizable, "
            f"longest {longest:.2f} s; {shown}{compared}"
        )

    def _read_back(self) -> dict[str, ClientProcess]:
        """Reads every cell of each volume once more."""
        readers = {}
        for volume in sorted({role.volume for role in self._roles()}):
            role = Role(f"last-{volume}", "app2", volume, "read-only", 1)
            reader = ClientProcess(role, self.cluster, self._seed)
            reader.launch(once=True)
            reader.join()
            readers[volume] = reader
            if reader.failures:
                raise ProblemError(f"volume {volume}: {reader.failures} reads failed at the end")
        return readers

    def _compare(self) -> str:
        """Stops the chunkservers, compares, starts them again. No replica moves meanwhile."""
        cluster = self.cluster
        cluster.copygate("cluster", "balance", "--pause")
        if self._aging is not None:
            cluster.settle(idle=True)
            began = time.monotonic()
            self._aging.follow_up("every_replica")
            self.say(f"  every replica has the old snapshots ({time.monotonic() - began:.1f} s)")
        if self._snapshots is not None:
            cluster.settle(idle=True)
            cluster.scrub()
        if reports := cluster.reported_differences():
            raise ProblemError("the scrub has found replicas different:\n" + "\n".join(reports))
        expected = cluster.settle(idle=True)
        cluster.stop_chunkservers()
        folders = {host: disk.data for host, disk in cluster.disks.items()}
        if problems := chaos_replicas.compare(folders, expected):
            raise ProblemError("replicas differ:\n" + "\n".join(problems))
        chunks, blocks = chaos_replicas.count(folders)
        cluster.start_chunkservers()
        cluster.copygate("cluster", "balance", "--resume")
        return f"{len(expected)} copysets, {chunks} chunk files, {blocks} blocks agree"


def main() -> int:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--episodes", type=int, default=6, help="of each round")
    parser.add_argument("--seed", type=int, default=None, help="default: from the clock")
    parser.add_argument("--kinds", default="", help="only these faults, as kill,transfer")
    parser.add_argument("--chunkservers", type=int, default=4)
    parser.add_argument("--replicas", type=int, default=3)
    parser.add_argument(
        "--metadata-servers", type=int, choices=(1, 3), default=1, help="three share an etcd"
    )
    parser.add_argument(
        "--zones",
        action="store_true",
        help="several chunkservers in each; three have a metadata server and a member of etcd",
    )
    parser.add_argument(
        "--shape", choices=(*SHAPES, PAIR), help="of --zones; default: from the seed"
    )
    parser.add_argument("--snapshots", action="store_true", help="taken and read all the time")
    parser.add_argument("--secured", action="store_true", help="TLS, with frequent renewals")
    parser.add_argument("--megabytes", type=int, default=400, help="of each disk")
    parser.add_argument("--wal-size", default="64M", help="of each chunkserver")
    parser.add_argument("--resume", type=float, default=5.0, help="seconds until IO goes on")
    parser.add_argument(
        "--failover", type=float, default=FAILOVER_S, help="the same during an outage"
    )
    parser.add_argument("--hold", action="store_true", help="stay as it is after a failure")
    parser.add_argument("--folder", type=Path, default=None, help="where everything goes")
    options = parser.parse_args()
    if reason := chaos_network.missing():
        print(reason, file=sys.stderr)
        return 2
    seed = options.seed if options.seed is not None else time.time_ns() % 1_000_000
    options.zone_count = 0
    if options.zones or options.shape:
        options.zone_count, disks = map(int, (options.shape or SHAPES[seed % 2]).split("x"))
        options.chunkservers, options.metadata_servers = options.zone_count * disks, 3
    if options.shape == PAIR:
        options.replicas = options.metadata_servers = 2
        options.resume = max(options.resume, PAIR_FAILOVER_S)
        options.failover = max(options.failover, PAIR_FAILOVER_S)
    folder = options.folder or Path(tempfile.mkdtemp(prefix="copygate-chaos-"))
    folder.mkdir(parents=True, exist_ok=True)
    print(f"seed {seed}, {options.rounds} rounds, files in {folder}", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    own_mounts()
    campaign = Campaign(folder, seed, options)
    try:
        campaign.run()
    except (AssertionError, TimeoutError) as error:
        print(f"FAILED with seed {seed}; files stay in {folder}\n{error}")
        return 1
    print(
        f"{campaign.operations} operations, nothing lost, histories linearizable, replicas agree; "
        f"IO went on within {campaign.slowest_s:.2f} s"
    )
    if options.folder is None:
        shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
