# SPDX-License-Identifier: BSD-3-Clause
"""Runs workloads on three mounts, disturbs them, and checks the history of their operations."""

import contextlib
import fcntl
import itertools
import json
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import Counter, defaultdict

from support import fs_history
from support.forked import copygate_after
from support.fs import Shares
from support.fs_history import Op, of_kind, record
from support.fs_linearizability import check_names
from support.fs_model import CHUNK
from support.fs_workloads import BUFFERED, FILES, LOCKED, LOGS, PUBLISHED, UNLOCKED, _content
from support.process import tail
from support.tools import ROOT
from support.waiting import LIMIT_S, PATIENCE, wait_until

SEED = int(os.environ.get("COPYGATE_FS_SEED", "1"))
LEASE_S = round(6 * PATIENCE)
EVERYTHING = ["overwrite", "follow", "entries", "browse", *["append", "lock", "names"] * 2]
NEW_FILES = ["archive", "publish"]
CARELESS = ["replace", "replace", "archive", "overwrite", "note", "lock"]
WRITERS = ["overwrite", "overwrite", "append", "follow"]


def start_worker(exits, log, module, *arguments):
    """Runs a module of `support` until `exits` closes."""
    worker = subprocess.Popen(
        [sys.executable, "-m", f"support.{module}", *map(str, arguments)],
        cwd=ROOT / "tests",
        stdin=subprocess.PIPE,
        stdout=exits.enter_context(log.open("w")),
        stderr=subprocess.STDOUT,
    )
    exits.callback(worker.kill)
    return worker


class Campaign:
    """Each of the `workloads` runs on each mount, but one mount appends without a local reader.
    `defect` is Python code that the service and the mounts run first. Campaigns that each name a
    `service` can share a stack."""

    create_options = ()
    mount_options = ((), (), ())

    def __init__(self, stack, workloads, seed=SEED, defect=None, *, service=None):
        self._name, self._own = service or "shared", ("--service", service) if service else ()
        self._logs = stack.folder / f"history-{service}" if service else stack.folder
        self._logs.mkdir(exist_ok=True)
        self._workloads, self._seed, self._defect = workloads, seed, defect
        self._rng, self._start = random.Random(seed), time.monotonic()
        self._exits = contextlib.ExitStack()
        self._shares = Shares(stack)
        self._workers, self._mount_of, self._history = {}, {}, []

    def __enter__(self):
        with self._exits:
            self._exits.enter_context(self._shares)
            options, name = ("--lease", f"{LEASE_S}s", *self._own), "-".join(self._own[1:])
            self._service = self._shares.service(*options, name=name).start()
            self._shares.fs("create", self._name, "--trash=none", *self._own, *self.create_options)
            self._points = [
                self._shares.mount(self._name, "--cache-seconds=1", *options)
                for options in self.mount_options
            ]
            self._daemons = [self._service, *self._shares.mounts.values()]
            for daemon in reversed(self._daemons) if self._defect else []:
                daemon.stop()
                daemon.argv[:1] = copygate_after(self._defect)
                daemon.start()
            self._populate(self._points[0])
            for mount in range(len(self._points)):
                for workload in self._workloads:
                    if (workload, mount) != ("follow", 0):
                        self._launch(workload, mount, self._points[mount])
            self._exits = self._exits.pop_all()
        return self

    def __exit__(self, *_):
        self._exits.close()

    def _now(self):
        return time.monotonic() - self._start

    @contextlib.contextmanager
    def _op(self, kind, path="", **fields):
        op = Op(kind, path, self._now(), **fields)
        yield
        op.end = self._now()
        self._history.append(op)

    def _populate(self, root):
        for name in ("files", "tree", "entries", "archive", "published"):
            (root / name).mkdir()
        for name in FILES:
            (root / name).touch()
        for name in LOGS:  # even short records soon cross the end of a chunk
            with self._op("append", name, args={"records": {"first": CHUNK - 30_000}}):
                (root / name).write_bytes(record("first", CHUNK - 30_000))
        # A file with dropped data can still be renamed to a free name.
        for value, name in enumerate(PUBLISHED if "replace" in self._workloads else [], 1):
            with self._op("publish", name, writes={name: value}):
                (root / name).write_bytes(_content(value))
        # A listing of these takes more than one request.
        for number in range(0, 1000, 3) if "entries" in self._workloads else []:
            with self._op("add", f"{number:03}"):
                os.mknod(root / "entries" / f"{number:03}")

    def _launch(self, workload, mount, point):
        number = len(self._workers)
        log = self._logs / f"{workload}-{number}.history"
        arguments = workload, number, self._seed, point, self._start
        self._mount_of[log] = mount
        self._workers[log] = start_worker(self._exits, log, "fs_workloads", *arguments)
        return log

    def _assert_running(self):
        for daemon in self._daemons:
            assert daemon.running, tail(daemon.log)
        for log, worker in self._workers.items():
            assert worker.poll() is None, tail(log)

    def work(self, operations):
        """Waits until the workers of each workload have completed so many more."""

        def counts():
            found = Counter()
            self._assert_running()
            for log in self._workers:
                found[log.stem.partition("-")[0]] += log.read_bytes().count(b"\n")
            return found

        before = counts()
        for step in (*range(25, operations, 25), operations):  # the limit is for a stall
            goal = before + Counter(dict.fromkeys(self._workloads, step))
            wait_until(lambda g=goal: counts() >= g, "operations of each workload", interval=0.2)

    def work_until(self, error):
        """Waits until some worker has met the error."""
        while not any(f'"error": "{error}"' in log.read_text() for log in self._workers):
            self.work(10)

    def kill_service(self):
        self._service.kill()
        self._service.start()

    @contextlib.contextmanager
    def service_down(self):
        self._service.kill()
        yield
        self._service.start()

    def kill_mount(self, *, with_service=False):
        with self._mount_killed() as daemon:
            if with_service:
                self.kill_service()
            daemon.start()

    @contextlib.contextmanager
    def _mount_killed(self, before=lambda: None):
        """The block must start it again. Ends with the lease, which frees a lock of the mount."""
        mount = self._rng.randrange(len(self._points))
        point, daemon = self._points[mount], self._daemons[1 + mount]
        held = os.open(point / "orphan", os.O_CREAT | os.O_RDWR)
        fcntl.flock(held, fcntl.LOCK_EX)
        before()
        with self._op("kill", mount=mount, args=(times := {})):
            daemon.kill()
            times["dead"] = self._now()
            with contextlib.suppress(OSError):
                os.close(held)
            yield daemon
            wait_until(lambda: _can_lock(point / "orphan"), "a killed mount's lock", interval=0.1)

    def pause_mount(self, seconds=1.5):
        """For less than its lease, so nothing may fail."""
        daemon = self._rng.choice(self._daemons[1:])
        daemon.send_signal(signal.SIGSTOP)
        try:
            time.sleep(seconds)
        finally:
            daemon.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def mount_expired(self):
        """Pauses a mount until the service has ended its session, and for the block."""
        mount = self._rng.randrange(len(self._points))
        point, daemon = self._points[mount], self._daemons[1 + mount]

        def has_ended():
            mounts = self._shares.fs("info", self._name)["mounts"]
            return not any(one.endswith(str(point)) for one in mounts)

        with self._op("pause", mount=mount):
            daemon.send_signal(signal.SIGSTOP)
            try:
                time.sleep(LEASE_S)
                wait_until(has_ended, "the end of the lease", interval=0.5)
                yield
            finally:
                daemon.send_signal(signal.SIGCONT)
        wait_until(lambda: not has_ended(), "a new session", interval=0.5)

    @contextlib.contextmanager
    def full(self, capacity="1M"):
        with self._op("fill"):
            self._shares.fs("set", self._name, "--capacity", capacity)
            yield
            self._shares.fs("set", self._name, "--capacity", "1T")

    def finish(self, move_to=None):
        """Stops the workers. Returns the history and its faults. With `move_to`, the final content
        is read from that service."""
        for worker in self._workers.values():
            worker.stdin.close()
        for log in self._workers:
            self._collect(log)
        self._settle()
        if move_to is not None:
            for point in self._points:
                assert self._shares.mounts[point].stop() == 0
            assert self._shares.fs("move", self._name, move_to)["service"] == move_to
            self._service.kill()
        fresh = self._shares.mount(self._name, "--cache-size=none")
        log = self._launch("audit", len(self._points), fresh)
        stored = " ".join(op.path for op in of_kind(self._history, "store"))
        self._workers[log].communicate(stored.encode(), LIMIT_S)
        self._collect(log)
        history = fs_history.settled(self._history)
        return history, check(history, fresh)

    def _collect(self, log):
        assert self._workers[log].wait(LIMIT_S) == 0, tail(log)
        origin = {"worker": log.stem, "mount": self._mount_of[log]}
        self._history += [Op(**json.loads(op) | origin) for op in log.read_text().splitlines()]

    def _settle(self):
        """Runs after the workers have ended, and before a new mount reads everything."""

    def _assert_clean(self):
        self._shares.assert_clean(self._name)

    def assert_consistent(self, move_to=None):
        """Returns the errors that the workers have met."""
        history, faults = self.finish(move_to)
        print(
            f"seed {self._seed}: {len(history)} operations, {Counter(op.error for op in history)}"
        )
        assert not faults, f"seed {self._seed}\n{report(faults)}"
        self._assert_clean()
        return {op.error for op in history}


def check(history, root):
    """Returns the faults of each check that finds some. `root` has the final content."""
    logs = (_check_log(history, root, name) for name in LOGS)
    checks = {
        "errors": fs_history.check_errors(history),
        "close-to-open": fs_history.check_slots([op for op in history if op.path in UNLOCKED]),
        "order of writes": fs_history.check_slots([op for op in history if op.path == BUFFERED]),
        "closed files": fs_history.check_slots(of_kind(history, "store", "discard", "fetch")),
        "renames publish": fs_history.check_slots(of_kind(history, "publish", "subscribe")),
        "appends": itertools.chain.from_iterable(logs),
        "locks": fs_history.check_locks(history),
        "data under locks": fs_history.check_slots([op for op in history if op.path in LOCKED]),
        "names": check_names(history),
        "data by name": fs_history.check_slots(of_kind(history, "open")),
        "listings": fs_history.check_listings(history),
    }
    return {name: found for name, faults in checks.items() if (found := list(faults))}


def _check_log(history, root, name):
    try:
        return fs_history.check_log(history, name, (root / name).read_bytes())
    except OSError as error:
        return [f"{name} cannot be read: {error.strerror}"]


def report(faults):
    """Shows the first of the faults whose messages differ only in paths and numbers."""
    groups = defaultdict(list)
    for name, found in faults.items():
        for fault in found:
            groups[name, re.sub(r"\S*[\d/]\S*", "", fault.partition("\n")[0])].append(fault)
    return "\n".join(f"{name}, {len(all_)} times: {all_[0]}" for (name, _), all_ in groups.items())


def _can_lock(path):
    with path.open() as file, contextlib.suppress(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        return True
    return False
