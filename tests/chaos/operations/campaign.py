# SPDX-License-Identifier: BSD-3-Clause
"""Administrators run overlapping operations, and some are interrupted, while daemons are killed.

PYTHONPATH=tests python -P -m chaos.operations.campaign --seed 1 --rounds 10
"""

import argparse
import contextlib
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from functools import partial
from pathlib import Path
from random import Random

from support import forked

from chaos import network
from chaos.disks import own_mounts
from chaos.operations import (
    access_work,
    audit,
    backup_work,
    cluster_work,
    recovery,
    rewrite_work,
    snapshot_work,
    volume_work,
)
from chaos.operations.admin import Admin
from chaos.operations.clients import Clients
from chaos.operations.health import Health
from chaos.operations.model import IdleError, Model, RefusedError
from chaos.operations.site import Site, all_hosts

WORK = (
    volume_work.OPERATIONS
    | snapshot_work.OPERATIONS
    | rewrite_work.OPERATIONS
    | backup_work.OPERATIONS
    | access_work.OPERATIONS
)
INTERRUPTIONS = ("cancel", "ctrl-c", "kill")
ABANDON, CLIENTS, RECOVERY = "abandon", "clients", "recovery"
KINDS = (*WORK, *cluster_work.OPERATIONS, *INTERRUPTIONS, ABANDON, CLIENTS, RECOVERY)
_ETCD_EVERY = 3
_ADMINS = 3
_DRAWS = 5
"""Of a step, until an operation has something to work on."""
_UNTRIED = 8
"""Multiplies the weight of a kind until it has succeeded on the cluster."""
_LONG_RUN = 10
"""With so many rounds, every kind must have succeeded."""


class Campaign:
    """Runs rounds on one cluster. Each round has a seed, and starts from an empty cluster."""

    def __init__(self, site, kinds, steps):
        self._site, self._kinds, self._steps = site, kinds, steps
        self._operator = Admin("operator", site)
        self._admins = [Admin(f"admin{number + 1}", site) for number in range(_ADMINS)]
        self._client = Admin("clients", site)
        self._everyone = [self._operator, self._client, *self._admins]

    @property
    def counts(self):
        """The operations that succeeded and the interruptions, by kind."""
        return sum((Counter(dict(admin.counts)) for admin in self._everyone), Counter())

    def close(self):
        for admin in self._everyone:
            admin.close()

    def run(self, seed):
        operator, model = self._operator, Model(seed)
        for admin in self._everyone:
            admin.model, admin.random = model, Random(f"{seed} {admin.name}")
            admin.interruptions = [how for how in INTERRUPTIONS if how in self._kinds]
            admin.abandons = ABANDON in self._kinds
        health = Health(operator)
        model.group += [volume_work.create(operator) for _ in range(2)]
        recovers = RECOVERY in self._kinds and seed % 2 == 0
        if recovers and "clone" in self._kinds:  # few rounds would have one so early
            with contextlib.suppress(RefusedError):
                snapshot_work.snapshot(operator)
                snapshot_work.clone(operator)
        with self._clients() as clients:
            with self._work(WORK):
                time.sleep(operator.random.uniform(0, 4))
                backup, clones = recovery.back_up(operator) if recovers else (None, ())
                self._disturb(health)
            with self._work(WORK):
                recovery.destroy_one(operator, clones)
                if clients:
                    clients.add_more()
                self._disturb(health)
            if recovers and seed % 4 == 0:
                recovery.lose_and_recover(operator, backup)
                audit.compare_data(operator)
            # The recovery would undo the changes to a user in the middle of that operation.
            under_load = recovers and seed % 4 != 0
            with self._work({k: v for k, v in WORK.items() if not (under_load and k == "users")}):
                if under_load:
                    time.sleep(operator.random.uniform(0, 2))
                    recovery.lose_and_recover(operator, backup)
                self._disturb(health)
            cluster_work.reset(operator, health)
        if model.abandoned:
            health.check_volumes()
        audit.finish_everything(operator)
        health.check_volumes()
        compared = audit.compare(operator)
        audit.delete_everything(operator)
        self._site.check_daemons()
        self._site.say(f"seed {seed}: {compared} match the model; nothing remains")

    @contextlib.contextmanager
    def _clients(self):
        if CLIENTS not in self._kinds:
            yield None
            return
        clients = Clients(self._client, self._operator)
        with self._threads([clients.run]):
            try:
                yield clients
            finally:
                clients.end()
        self._client.counts[CLIENTS] += 1

    def _work(self, table):
        """The administrators run a third of their steps during the body."""

        def work(admin):
            for _ in range(max(1, self._steps // 3)):
                self._step(admin, table)

        return self._threads([partial(work, admin) for admin in self._admins])

    def _disturb(self, health):
        # Their number is limited, because each start of the MDS prolongs the leases of the dead.
        for _ in range(max(1, self._steps // 12)):
            time.sleep(self._operator.random.uniform(0.5, 2))
            self._step(self._operator, cluster_work.OPERATIONS, health)

    def _step(self, admin, table, *args):
        kinds = [kind for kind in table if kind in self._kinds]
        counts = self.counts
        weights = [table[kind][1] * (1 if counts[kind] else _UNTRIED) for kind in kinds]
        for kind in admin.random.choices(kinds, weights, k=_DRAWS) if kinds else ():
            try:
                table[kind][0](admin, *args)
            except IdleError:
                continue
            except RefusedError:
                admin.counts["refused"] += 1
            else:
                admin.counts[kind] += 1
            return

    @contextlib.contextmanager
    def _threads(self, functions):
        """Runs each function in a thread during the body. Raises the first problem."""
        site = self._site

        @contextlib.contextmanager
        def recorded():
            try:
                yield
            except Exception as error:  # noqa: BLE001 - raised below
                site.failure = site.failure or error

        threads = [threading.Thread(target=recorded()(one), daemon=True) for one in functions]
        for thread in threads:
            thread.start()
        with recorded():
            yield
        for thread in threads:
            while thread.is_alive() and site.failure is None:
                thread.join(0.1)
        if site.failure is not None:
            raise site.failure


def _kinds(text):
    kinds = text.split(",")
    if unknown := set(kinds) - set(KINDS):
        raise argparse.ArgumentTypeError(f"{', '.join(unknown)}: use some of {', '.join(KINDS)}")
    return kinds


def _chosen(options):
    return set(options.kinds) - set(options.without)


def report(counts, kinds, rounds):
    """Prints how often each kind has succeeded. Returns False if a long run has missed one."""
    print(", ".join(f"{kind} {counts[kind]}" for kind in sorted({*kinds, *counts})))
    missed = sorted(kind for kind in kinds if not counts[kind])
    if missed and rounds >= _LONG_RUN:
        print(f"FAILED: never succeeded in {rounds} rounds: {', '.join(missed)}")
        return False
    return True


def _run_rounds(folder, seeds, options, *, etcd):
    """Runs them on one cluster. Returns the counts, or None after a failure."""
    folder.mkdir(parents=True, exist_ok=True)
    seed = seeds[0]
    with (
        network.Network(all_hosts(etcd), folder) as hosts,
        contextlib.closing(Site(folder, hosts, etcd=etcd)) as site,
        contextlib.closing(Campaign(site, _chosen(options), options.steps)) as campaign,
    ):
        try:
            site.start()
            for seed in seeds:
                campaign.run(seed)
        except Exception:  # noqa: BLE001 - the campaign's own mistakes need the seed too
            traceback.print_exc(file=sys.stdout)
            site.say(f"FAILED with seed {seed}; files stay in {folder}")
            if options.hold:
                look = site.on_client(["copygate", site.cluster.options])
                print("look with:", *look, flush=True)
                with contextlib.suppress(KeyboardInterrupt):
                    signal.pause()
            return None
    return campaign.counts


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seed", type=int, help="of the first round; default: from the clock")
    parser.add_argument("--rounds", type=int, default=7, help="each has the next seed")
    parser.add_argument("--steps", type=int, default=24, help="of each administrator in a round")
    parser.add_argument("--kinds", type=_kinds, default=KINDS, help="only these, as import,backup")
    parser.add_argument("--without", type=_kinds, default=(), help="all kinds but these")
    parser.add_argument("--hold", action="store_true", help="keep running after a failure")
    parser.add_argument("--folder", type=Path, help="for all files")
    options = parser.parse_args()
    if reason := network.missing():
        print(reason, file=sys.stderr)
        return 2
    first = time.time_ns() % 1_000_000 if options.seed is None else options.seed
    folder = options.folder or Path(tempfile.mkdtemp(prefix="copygate-operations-"))
    print(f"seed {first}, {options.rounds} rounds, files in {folder}", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    os.environ.setdefault(forked.VARIABLE, "yes")
    own_mounts()
    counts, all_seeds = Counter(), range(first, first + options.rounds)
    for name, etcd in (("file", False), ("etcd", True)):
        if seeds := [seed for seed in all_seeds if (seed % _ETCD_EVERY == 0) == etcd]:
            if (counted := _run_rounds(folder / name, seeds, options, etcd=etcd)) is None:
                return 1
            counts += counted
    if not report(counts, _chosen(options), options.rounds):
        return 1
    if options.folder is None:
        shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
