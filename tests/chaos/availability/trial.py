# SPDX-License-Identifier: BSD-3-Clause
"""Runs one row of the table: each fault in turn, with all columns of all clients at once."""

import asyncio
import contextlib
import dataclasses
import time
from concurrent.futures import ThreadPoolExecutor

from support.waiting import LIMIT_S, PATIENCE, eventually
from support.windows.timers import Timers

from chaos.availability.clients import FloatingInitiator, Initiator, Qemu
from chaos.availability.site import CLIENTS, Site, namespaces
from chaos.availability.table import ALL
from chaos.availability.volumes import BLOCK, ORIGIN, PLACES, content
from chaos.network import Network

_ZEROS = bytes(BLOCK)
# Shorter where Windows only waits, so that a pause is the cluster's own.
_TIMERS = Timers(link_down_s=1.5, reconnect_s=0.25, retry_s=0.1, login_s=3 * PATIENCE)
# Only a timeout detects a silent gateway.
_IMPATIENT = dataclasses.replace(_TIMERS, disk_s=4 * PATIENCE, timeout_delta_s=0, reset_s=PATIENCE)


async def _expect(disk, offset, data):
    found = await disk.read(offset, len(data))
    assert found == data, f"wrong data at {offset}: {found[:16].hex()}, not {data[:16].hex()}"


async def _probe(client, column, fault):
    places, volume = PLACES[fault], client.disks.get(column)
    if column == "cold":
        await _expect(volume, places.cold, content(client.name, places.cold))
    elif column == "hole":
        await _expect(volume, places.hole, _ZEROS)
    elif column in ("clone", "snapshot"):
        await _expect(volume, places.cold, content(ORIGIN, places.cold))
        if column == "clone":  # so that a shared and an exclusive LUN are both overwritten
            await volume.write(0, content("clone", fault))
            await _expect(volume, 0, content("clone", fault))
    elif column == "trim":
        await volume.trim(places.hole + BLOCK, BLOCK)
        await volume.trim(places.trimmed, BLOCK)
        await _expect(volume, places.trimmed, _ZEROS)
    elif column == "login":
        await eventually(lambda: asyncio.to_thread(client.log_in), interval=0.5, limits=4)
    else:
        offset = places.fresh if column == "allocate" else BLOCK
        await volume.write(offset, content(client.name, fault))
        await _expect(volume, offset, content(client.name, fault))


class _Writer:
    """Overwrites and reads one block from before a fault until after it."""

    def __init__(self, disk):
        self.longest_s, self._rounds = 0.0, 0
        self._task = asyncio.create_task(self._write(disk))

    async def _write(self, disk):
        while True:
            start, data = time.monotonic(), content(self._rounds)
            await disk.write(0, data)
            await _expect(disk, 0, data)
            self.longest_s = max(self.longest_s, time.monotonic() - start)
            self._rounds += 1
            await asyncio.sleep(0.2)

    async def progress(self):
        goal = self._rounds + 2
        await eventually(lambda: self._task.done() or self._rounds >= goal, "writes to resume")
        if self._task.done():
            self._task.result()


async def _finish(probes, what):
    """Raises the error of a probe, or names those that do not end."""
    if probes:
        await asyncio.wait(probes.values(), timeout=LIMIT_S, return_when=asyncio.FIRST_EXCEPTION)
    for name, probe in probes.items():
        if probe.done() and (error := probe.exception()):
            raise AssertionError(f"{name} failed: {error!r}") from error
    stuck = [name for name, probe in probes.items() if not probe.done()]
    assert not stuck, f"{stuck} did not {what}"


async def _fail(site, row, fault, clients, writers):
    """Returns the longest pause of the clients for which all IO continues, in seconds."""
    hosts = await asyncio.to_thread(site.hosts_of, row.part)
    waits = {c: ALL if set(c.gateways) <= set(hosts) else row.waits for c in clients}
    cells = [(client, column) for column in sorted(ALL) for client in clients]
    served = [client for client in clients if not waits[client]]
    for writer in writers.values():
        writer.longest_s = 0

    def start(waiting):
        return {
            f"{client.name}: {column}": asyncio.create_task(_probe(client, column, fault))
            for client, column in cells
            if (column in waits[client]) == waiting
        }

    async with site.failure(row.part, hosts, fault):
        # A restart is over before the lease ends, and before the servers have noticed it.
        if lasts := fault != "restarted":
            await asyncio.sleep(site.lease_s + 1)
        waiting = start(waiting=True)
        await asyncio.sleep(0.5)  # what waits is ahead in every queue
        await _finish(start(waiting=False), "continue")
        if lasts:
            await eventually(
                lambda: asyncio.to_thread(lambda: site.state() == row.status),
                f"the status {row.status!r}",
                interval=0.5,
            )
            ended = {name: probe for name, probe in waiting.items() if probe.done()}
            await _finish(ended, "end")
            # A host whose only gateway is cut off can still do what needs no other server.
            if row.part not in ("gateway", "link") or fault != "cut off":
                assert not ended, f"{[*ended]} continued, but the table says that they wait"
    await _finish(waiting, "resume")
    for client in clients:
        await writers[client].progress()
        await client.restore_paths()
    await site.healthy()
    return max((writers[client].longest_s for client in served), default=None)


async def _run(site, failures, timers):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(64))
    clients = [Initiator(site, name, timers) for name in ("windows", "one-path")]
    clients += [Qemu(site, name) for name in ("nbd", "nbdkit")]
    if site.has_witness:  # gw1 fails; beyond a cut link, it competes with a holder that works
        holder = "gw2" if any(row.part == "link" for row, _ in failures) else "gw1"
        clients.append(FloatingInitiator(site, timers, holder))
    async with contextlib.AsyncExitStack() as cleanup:
        cleanup.callback(site.close)  # also ends the calls in which threads wait
        site.start()
        await site.healthy()
        site.create_volumes([client.name for client in clients])
        site.start_gateways()
        for client in clients:
            await client.connect(cleanup)
            await client.disks["clone"].write(0, content("clone"))
        writers = {client: _Writer(client.disks["volume"]) for client in clients}
        for writer in writers.values():
            await writer.progress()
        await site.healthy()
        pauses = {}
        for row, fault in failures:
            try:
                pauses[fault] = await _fail(site, row, fault, clients, writers)
            except (AssertionError, TimeoutError) as error:
                error.add_note(f"{row.part} {fault}; the logs are in {site.folder}")
                raise
        return pauses


def run_failures(folder, failures, lease_s, timers=_TIMERS):
    """Like run_row(), for pairs of a row and a fault. They need one layout and different faults."""
    [layout] = {row.layout for row, _ in failures}
    folder.mkdir(parents=True, exist_ok=True)
    with Network(namespaces(layout), folder) as network:
        site = Site(folder, network, layout, lease_s)
        return network.on(CLIENTS, lambda: asyncio.run(_run(site, failures, timers)))


def run_row(folder, row, lease_s, faults=None):
    """Raises if the cluster does not behave as the row says. Returns each fault's longest pause."""
    timers = _IMPATIENT if row.part in ("gateway", "machine", "link") else _TIMERS
    return run_failures(folder, [(row, fault) for fault in faults or row.faults], lease_s, timers)
