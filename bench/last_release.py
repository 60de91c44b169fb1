# SPDX-License-Identifier: BSD-3-Clause
"""nbdkit's Python plugin and the start of the command, against the last release."""

import contextlib
import resource
from functools import partial
from pathlib import Path

import pairs
from block_loads import OURS, Run
from block_servers import Server, Up
from compat.releases import CURRENT, LATEST, build_release
from measure import Job
from targets import Target

_SIZE = 1 << 30
_ROUNDS, _COMMAND_ROUNDS = 6, 20
# The highest ratio of CPU time.
_COMMANDS = {"--help": 0.6, "volume list": 1.15, "status": 1.15}


def _command(up: Up, words: str) -> Run:
    """The rate is in commands per CPU second."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    up.copygate(*words.split())
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return {"iops": 1 / (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)}


def _load(server: Server, job: Job) -> Run:
    if job.rw == "randread":  # some hosts take unused pages back
        server.run(Job("read", "1m", 8, str(_SIZE)))
    return server.run(job)


def measure_last_release(folder: Path, rounds: int) -> list[Target]:
    """Each build has its own cluster with one replica. The release runs in Debian's Python."""
    builds = {OURS: CURRENT, LATEST: build_release(LATEST, optimized=True)}
    found = []
    with contextlib.ExitStack() as running:
        enter = running.enter_context
        ups = {n: enter(Up(folder, 1, {"disk": _SIZE}, str(b.copygate))) for n, b in builds.items()}
        for words, highest in _COMMANDS.items():
            turns = {name: partial(_command, up, words) for name, up in ups.items()}
            runs = pairs.take_turns(words, turns, _COMMAND_ROUNDS, extends=True)
            ratio = pairs.ratio(runs[LATEST], runs[OURS])
            times = (1000 / pairs.rate(runs[name]) for name in builds)
            measured = "{:.0f} to {:.0f} ms; {:.2f} to {:.2f}".format(*times, *ratio.interval)
            what = f"CPU time of copygate {words} / {LATEST}"
            found.append(Target(what, highest, ratio.value, False, "x", measured))

        servers = {name: enter(up.python_plugin("disk")) for name, up in ups.items()}
        for server in servers.values():
            server.run(Job("write", "1m", 8, str(_SIZE)))
        for rw in ("randread", "randwrite"):
            job = Job(rw, "4k", 32, str(_SIZE), seconds=3, same_offsets=False)
            turns = {name: partial(_load, server, job) for name, server in servers.items()}
            runs = pairs.take_turns(rw, turns, max(rounds, _ROUNDS), extends=True)
            ratio = pairs.ratio(runs[OURS], runs[LATEST])
            rates = (pairs.rate(runs[name]) for name in builds)
            measured = "{:,.0f} to {:,.0f}/s; {:.2f} to {:.2f}".format(*rates, *ratio.interval)
            what = f"Python plugin, 4 KiB {rw}, depth 32 / {LATEST}"
            found.append(Target(what, 0.95, ratio.value, True, "x", measured))
    return found
