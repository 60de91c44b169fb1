# SPDX-License-Identifier: BSD-3-Clause
"""Changes iSCSI exports at random, and compares what hosts see with a model after each step.

PYTHONPATH=tests python -P -m chaos.exports.campaign --seed 1 --seeds 30
"""

import argparse
import contextlib
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

from support import forked
from support.ceph import Ceph

from chaos import network
from chaos.exports.access import check_refusals
from chaos.exports.commands import check_records, run_command
from chaos.exports.draw import ALL_GATEWAYS, FLOATING, KINDS, SHARED_PORTS, draw
from chaos.exports.hosts import Hosts, eventually
from chaos.exports.initiators import watching
from chaos.exports.model import predict
from chaos.exports.site import MACHINES, Site, inside
from chaos.exports.state import State
from chaos.exports.step import COMMANDS, Step


def run_step(site, hosts, step, before):
    """Returns the state after the step."""
    state, refusal = predict(before, step)
    confirmed = True
    if state.floating_target() and not before.floating_target():
        hosts.close()  # a target is converted only without hosts
    if step.action in ("export", "unexport", "take") and not refusal:
        hosts.load(before, before.volume(step.name))
    with watching(site, before, state):
        if step.action in COMMANDS:
            confirmed = run_command(site, hosts, step, before)
        elif step.action == "activate":
            hosts.activate(step, before)
        elif step.action not in ("handover", "connect"):
            getattr(site, step.action)(step, before)
        if step.action == "outage":
            hosts.suffer_outage(step, state)
    if step.action in ("handover", "connect"):  # they need all sessions to end, so nobody watches
        getattr(hosts, step.action)(step, before)
    if confirmed:
        hosts.check_withdrawals(before, state)
        check_refusals(site, before, state)
    else:
        eventually(lambda: check_refusals(site, before, state), tolerated=AssertionError)
    eventually(lambda: check_records(site, state))
    hosts.add_volumes(state)
    hosts.note_block_sizes(before, state)
    hosts.check_nbd(state)
    hosts.check_service(state)
    hosts.check_nbd(state)
    site.check_daemons()
    return state


def run_seed(name, steps, folder, machines, ceph):
    """Returns whether it passed. After a failure, the steps and the logs stay in `folder`."""
    state, began = State(), time.monotonic()
    with (
        contextlib.closing(Site(folder, machines, ceph)) as site,
        contextlib.closing(Hosts(site)) as hosts,
    ):
        for number, step in enumerate(steps, 1):
            print(f"{name}, step {number}, {time.monotonic() - began:.0f} s: {step}", flush=True)
            try:
                state = run_step(site, hosts, step, state)
            except Exception:  # noqa: BLE001 - the model's own mistakes need the steps too
                (folder / "steps").write_text("".join(f"{one}\n" for one in steps[:number]))
                print(
                    f"{traceback.format_exc()}{name} FAILED at step {number}: {step}\n"
                    f"repeat it with --replay {folder / 'steps'}",
                    flush=True,
                )
                return False
    shutil.rmtree(folder)
    print(f"{name}: {len(steps)} steps match the model", flush=True)
    return True


def _work(runs, progress, folder, machines, ceph):
    """A process with three machines runs one seed after the other."""
    taken, passed = progress
    while True:
        with taken.get_lock():
            index, taken.value = taken.value, taken.value + 1
        if index >= len(runs):
            return
        name, steps = runs[index]
        passed[index] = run_seed(name, steps, folder / name.replace(" ", "-"), machines, ceph)


def run_all(runs, jobs, folder):
    """Returns the names of the runs that failed. All runs share one Ceph cluster."""
    names = ["ceph", *(f"{machine}{job}" for job in range(jobs) for machine in MACHINES)]
    context = multiprocessing.get_context("fork")
    taken, passed = context.Value("i"), context.Array("b", len(runs))
    with network.Network(names, folder) as net:
        hosts = {
            name: (net.on(name, lambda: os.open("/proc/thread-self/ns/net", 0)), net.address(name))
            for name in names
        }
        with inside(hosts["ceph"][0]), Ceph(folder / "ceph", address=net.address("ceph")) as ceph:
            sites = [{m: hosts[f"{m}{job}"] for m in MACHINES} for job in range(jobs)]
            workers = [
                context.Process(
                    target=_work, args=(runs, (taken, passed), folder, site, ceph), daemon=True
                )
                for site in sites
            ]
            for worker in workers:
                worker.start()
            for worker in workers:
                worker.join()
    return [name for (name, _), ok in zip(runs, passed, strict=True) if not ok]


def _kinds(text):
    known = (*KINDS, SHARED_PORTS, ALL_GATEWAYS, FLOATING)
    if unknown := set(text.split(",")) - set(known):
        raise argparse.ArgumentTypeError(f"{', '.join(unknown)}: use some of {', '.join(known)}")
    return text.split(",")


def _runs(options):
    if options.replay:
        return [
            (f"replay {path.stem} {n}", [*map(Step.parse, path.read_text().splitlines())])
            for n, path in enumerate(options.replay, 1)
        ]
    first = time.time_ns() % 1_000_000 if options.seed is None else options.seed
    seeds = range(first, first + options.seeds)
    return [(f"seed {seed}", draw(seed, options.steps, options.without)) for seed in seeds]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seed", type=int, help="the first seed; default: from the clock")
    parser.add_argument("--seeds", type=int, default=30, help="how many seeds to run")
    parser.add_argument("--steps", type=int, default=40, help="drawn for each seed")
    parser.add_argument("--jobs", type=int, default=6, help="seeds that run at the same time")
    parser.add_argument("--without", type=_kinds, default=(), help="kinds to omit, as outage,nbd")
    parser.add_argument("--replay", type=Path, nargs="+", help="run the steps in these files")
    parser.add_argument("--folder", type=Path, help="for all files")
    options = parser.parse_args()
    if reason := network.missing():
        print(reason, file=sys.stderr)
        return 2
    os.environ.setdefault(forked.VARIABLE, "yes")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    folder = options.folder or Path(tempfile.mkdtemp(prefix="copygate-exports-"))
    folder.mkdir(parents=True, exist_ok=True)
    runs = _runs(options)
    if failed := run_all(runs, min(options.jobs, len(runs)), folder):
        print(f"FAILED: {', '.join(failed)}; files stay in {folder}")
        return 1
    print(f"all {len(runs)} runs match the model")
    if options.folder is None:
        shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
