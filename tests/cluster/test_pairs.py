# SPDX-License-Identifier: BSD-3-Clause
"""Two machines with three disks each, of which either continues alone (decision 109)."""

import pytest
from chaos.shims import Shims
from support.cells import default_layout
from support.process import says
from support.stack import REGISTERED, Stack
from support.tools import run
from support.waiting import wait_until
from support.web import Web
from support.writer import Writer

pytestmark = pytest.mark.timeout(300)

SIZE = 1 << 30


class Site:
    def __init__(self, stack: Stack):
        self.stack = stack
        self.machines = {"node1": stack.chunkservers[::2], "node2": stack.chunkservers[1::2]}
        stack.copygate("pool", "set", "default", "--replicas", "2", "--min-replicas", "1")
        stack.create_volume("disk", str(SIZE))
        self.await_ready()

    def cut(self, machine):
        for disk in self.machines[machine]:
            disk.kill()

    def boot(self, machine):
        for disk in self.machines[machine]:
            disk.launch()
        for disk in self.machines[machine]:
            wait_until(lambda log=disk.log: says(log, REGISTERED), "the registration")

    def status(self):
        return self.stack.copygate_json("status", status=None)

    def await_fault(self, text):
        wait_until(lambda: text in "\n".join(self.status()["faults"]), text, interval=0.3)

    def await_ready(self):
        def is_ready():
            return not self.stack.copygate("status", "--ready", status=None).returncode

        wait_until(is_ready, "a ready cluster", interval=0.3, limits=2)


@pytest.fixture
def site(stack_factory):
    options = ("--backend", "epoll", "--wal-size", "16M")  # io_uring does not pass the shim
    return Site(
        stack_factory(
            replicas=2, disks=3, chunkserver_options=options, mds_options=("--copysets", "3")
        )
    )


def qemu_io(uri, *commands, **options):
    words = [word for command in commands for word in ("-c", command)]
    return run("qemu-io", "-f", "raw", *words, uri, **options)


def each_chunk(command, pattern):
    return [f"{command} -P {pattern} {16 * number}M 4k" for number in range(24)]


def test_no_write_is_lost_until_an_administrator_accepts_it(site):
    stack = site.stack
    uri = stack.gateway("disk").uri
    qemu_io(uri, *each_chunk("write", 1))
    site.cut("node2")
    qemu_io(uri, *each_chunk("write", 2))
    site.await_fault("node1 has had the only current copy")
    assert stack.copygate("machine", "info", "node1", "--check", status=None).returncode

    site.cut("node1")
    site.boot("node2")
    site.await_fault("node2 lacks the writes since")
    waiting = run("timeout", "4", "qemu-io", "-f", "raw", "-c", "read 0 4k", uri, status=None)
    assert waiting.returncode == 124
    refusal = stack.copygate("rejoin", stack.data, "--yes", status=None).stderr
    assert "may need the data in this directory" in refusal
    site.boot("node1")
    site.await_ready()
    site.cut("node1")
    qemu_io(uri, *each_chunk("read", 2), *each_chunk("write", 3))

    site.cut("node2")
    site.boot("node1")
    site.await_fault("node1 lacks the writes since")

    def force():
        return stack.copygate("copyset", "force", "--all", "--dry-run", status=None).stdout

    assert "/disk may lack writes" in wait_until(force, "the loss", interval=1)
    stack.copygate("copyset", "force", "--all", "--yes")
    assert run("qemu-io", "-f", "raw", "-c", "read 0 4k", uri, status=None).returncode
    stack.copygate("volume", "accept", "disk")
    qemu_io(uri, *each_chunk("read", 2), *each_chunk("write", 4))
    site.boot("node2")  # its replicas could commit alone
    qemu_io(uri, *each_chunk("read", 4))
    site.await_ready()
    site.cut("node1")
    qemu_io(uri, *each_chunk("read", 4))


def test_writes_continue_while_a_disk_hangs_and_while_the_pool_grows(site, tmp_path):
    stack, slow, first = site.stack, tmp_path / "disk.slow", site.stack.chunkserver
    first.stop()
    eio = {"COPYGATE_TEST_EIO": str(slow.with_suffix(""))}
    first.environment |= Shims(tmp_path).environment("", eio)
    first.start()
    site.await_ready()
    writer = Writer(stack.gateway("disk").uri, default_layout(SIZE), seed=3, depth=8).start()
    writer.advance(100)
    slow.touch()
    try:
        writer.prove_unblocked()
        writer.pause()
        site.await_fault("node2 has had the only current copy")
        site.await_fault("is slow or hangs")
    finally:
        slow.unlink()
    site.await_ready()
    writer.resume()
    stack.add_chunkserver("--zone", "node3", "--server", "node3")
    stack.copygate("pool", "set", "default", "--replicas", "3")
    site.await_ready()
    site.cut("node2")
    writer.prove_unblocked()
    writer.stop()


def test_machine_that_was_stopped_on_purpose_stays_current_until_io_needs_the_other(site):
    def stop(machine):
        for disk in site.machines[machine]:
            disk.stop()

    def is_waiting():
        status = site.status()
        offline = sum(not disk["online"] for disk in status["chunkservers"])
        return offline == 3 and status["state"] == "degraded" and status

    stack = site.stack
    uri = stack.gateway("disk").uri
    qemu_io(uri, *each_chunk("write", 1))
    for machine in site.machines:
        stack.copygate("machine", "maintenance", machine, "--for", "1h")
    stop("node2")  # the arbiter prefers the other, which would get the grants at once
    status = wait_until(is_waiting, "copysets that wait", interval=0.3)
    assert status["faults"] == status["expected_faults"] != []
    assert not status["pools"][0]["sole_copies"]
    assert "planned: node2 is in maintenance" in stack.copygate("status").stdout
    with Web(stack) as web:
        page = web.api().get("/").text
    assert "node2 is in maintenance" in page and ">expected<" in page and ">fault<" not in page
    stop("node1")
    wait_until(lambda: site.status()["state"] == "unavailable", "an outage", interval=0.3)
    assert "UNAVAILABLE" in stack.copygate("cluster", "start", status=1).stdout
    assert "only a cluster of" in stack.copygate("cluster", "stop", status=None).stderr
    site.boot("node2")
    wait_until(is_waiting, "copysets that wait", interval=0.3)
    qemu_io(uri, *each_chunk("read", 1), *each_chunk("write", 2))
    site.await_fault("node2 has had the only current copy")
    stack.copygate("machine", "maintenance", "node1", "--end")
    status = site.status()
    assert set(status["faults"]) > set(status["expected_faults"])
