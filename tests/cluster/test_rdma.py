# SPDX-License-Identifier: BSD-3-Clause
"""A secured cluster of real processes on simulated verbs. `make test-rdma` uses the real ones."""

import re
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.doors import DOORS
from support.libnbd import close, connect
from support.nbdkit import command
from support.process import free_port
from support.secured import SecuredStack
from support.tools import CLEAN_ENV, COPYGATE, ROOT, fio, run
from support.waiting import LIMIT_S, wait_until

from gateway.api.volumes import Volumes
from gateway.core import Client
from gateway.errors import ConfigError

pytestmark = pytest.mark.timeout(240)

MIB = 1 << 20
VERIFY = ("--rw=randwrite", "--bsrange=4k-256k", "--iodepth=16", "--size=8m", "--verify=crc32c")


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    folder = tmp_path_factory.mktemp("rdma")
    sources = (ROOT / "tests/c/rpc/verbs").glob("*.c")
    library = ("-shared", "-fPIC", "-O1", "-o", folder / "librdmacm.so.1")
    run("cc", "-D_GNU_SOURCE", f"-I{ROOT}/csrc", *library, *sources)
    env = {"COPYGATE_RDMA": "on", "LD_LIBRARY_PATH": str(folder), "SIMULATED_VERBS": str(folder)}
    env["COPYGATE_LOCAL_READS"] = "off"
    with SecuredStack(folder, replicas=3, env=env) as started:
        yield started


def serve(stack, name, door="core", **env):
    """Returns a gateway for a new volume, and a function that sums one of its RDMA metrics."""
    Volumes(stack.session).create(name, 1 << 30)
    address = f"127.0.0.1:{free_port()}"
    gateway = stack.gateway_daemon(name, door=door, options=("--metrics", address))
    gateway.daemon.environment |= env
    gateway.daemon.start()

    def metric(suffix):
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=LIMIT_S) as page:
            text = page.read().decode()
        sample = rf"^copygate_client_rdma_{re.escape(suffix)}(?:{{.*}})? (\d+)$"
        found = re.findall(sample, text, re.M)
        return sum(map(int, found)) if found else None

    return gateway, metric


def verify(gateway, folder, *options):
    job = fio(gateway.uri, *VERIFY, "--verify_fatal=1", *options, workdir=folder)
    assert job["error"] == 0
    assert job["read"]["io_bytes"] > 0


def transports(stack):
    return [server.get("transport") for server in stack.copygate_json("status")["chunkservers"]]


def transport_of(stack, volume):
    sessions = stack.copygate_json("status")["sessions"]
    return next(s.get("transport") for s in sessions if s["volume"] == f"/{volume}")


def wait_for_peers(stack):
    def all_moved():
        return all(t and t["rdma"] >= 4 and t["tcp"] == 0 for t in transports(stack))

    wait_until(all_moved, "all chunkservers to use RDMA among themselves")


def received_by_chunkservers(stack):
    return sum(stack.chunkserver_metric("rdma_received_bytes_total", n) for n in range(3))


@pytest.mark.parametrize("door", DOORS)
def test_each_front_end_moves_verified_data_over_rdma(stack, door, tmp_path):
    gateway, metric = serve(stack, f"disk-{door}", door)
    wait_for_peers(stack)
    verify(gateway, tmp_path)
    wait_until(lambda: metric("connections") > 0, "the move to RDMA")
    wait_until(lambda: metric("fallback_connections") == 0, "all to move")
    before = metric("sent_bytes_total"), metric("received_bytes_total")
    stored_before = received_by_chunkservers(stack)
    verify(gateway, tmp_path, "--randseed=2")
    assert metric("sent_bytes_total") - before[0] >= 8 * MIB
    assert metric("received_bytes_total") - before[1] >= 8 * MIB
    wait_until(lambda: received_by_chunkservers(stack) - stored_before >= 24 * MIB, "3 replicas")
    # An attempt that is under way pins memory before it counts as a connection.
    wait_until(lambda: metric("pinned_bytes") == metric("connections") * 1088 * 1024, "the pins")
    gateway.daemon.stop()


SCOPED_CLIENT = """
import math, os, re, sys
from urllib.request import urlopen
from gateway import core
page = f"http://{os.environ['COPYGATE_METRICS']}/metrics"
with core.Client(sys.argv[1], identity=sys.argv[2]) as client:
    with client.open_volume("own", io_timeout=math.inf) as volume:
        while not re.search(rb"rdma_sent_bytes_total \\d{6}", urlopen(page).read()):
            volume.pwrite(b"x" * 4096, 0)
        volume.pwrite(b"y" * 4096, 0)
        print(volume.pread(4, 0))
"""


def test_scoped_user_keeps_its_access_after_the_move(stack):
    Volumes(stack.session).create("own", 1 << 30)
    identity = stack.user("own", write=["own"])
    env = {**stack.env, "COPYGATE_METRICS": f"127.0.0.1:{free_port()}"}
    done = run(sys.executable, "-Pc", SCOPED_CLIENT, stack.mds_address, identity, env=env)
    assert done.stdout == "b'yyyy'\n"


def test_client_without_a_device_or_the_setting_works_beside_others(stack, tmp_path):
    (tmp_path / "no_device").touch()
    lacking, metric = serve(stack, "lacking", SIMULATED_VERBS=str(tmp_path))
    unset, no_metric = serve(stack, "unset", COPYGATE_RDMA="")
    handles = [connect(gateway.uri) for gateway in (lacking, unset)]  # these keep the sessions
    for gateway in (lacking, unset):
        verify(gateway, tmp_path)
    wait_until(lambda: metric('fallback_connections{reason="no_device"}'), "the reason")
    assert metric("sent_bytes_total") == 0
    assert no_metric("connections") is None
    wait_until(lambda: (transport_of(stack, "lacking") or {}).get("reason") == "no_device", "it")
    assert transport_of(stack, "unset") is None
    shown = stack.copygate("status", "--check").stdout
    assert re.search(rf"pid {lacking.daemon.pid}\).* 0 +[1-3] +no accessible RDMA device", shown)
    for handle in handles:
        close(handle)
    stack.stop_gateways()


def test_cut_and_kill_under_load_fail_no_io_and_rdma_returns(stack, tmp_path):
    gateway, metric = serve(stack, "faults")
    wait_for_peers(stack)
    cut = stack.folder / "cut"

    def under_load(fault):
        with ThreadPoolExecutor() as pool:
            wait_for = metric("sent_bytes_total") + 2 * MIB
            job = pool.submit(verify, gateway, tmp_path, "--loops=4")
            wait_until(lambda: metric("sent_bytes_total") >= wait_for or job.done(), "IO on RDMA")
            fault()
            job.result()

    verify(gateway, tmp_path)
    wait_until(lambda: metric("connections") > 0, "the move to RDMA")
    under_load(stack.chunkserver.kill)
    stack.chunkserver.start()
    wait_for_peers(stack)
    under_load(cut.touch)
    wait_until(lambda: all(t and t["tcp"] == 2 for t in transports(stack)), "TCP among peers")
    assert {t["reason"] for t in transports(stack)} <= {"lost", "unreachable"}
    verify(gateway, tmp_path, "--randseed=3")
    cut.unlink()
    wait_for_peers(stack)
    gateway.daemon.stop()


def test_invalid_setting_is_refused_by_name(tmp_path, monkeypatch):
    env = {**CLEAN_ENV, "COPYGATE_RDMA": "maybe"}
    nowhere = f"unix:{tmp_path}/mds"
    for words in (
        (COPYGATE, "--mds", nowhere, "nbd", "serve", "disk", "--listen", f"unix:{tmp_path}/nbd"),
        command("c", "volume=disk", f"mds={nowhere}", nbdkit=("-U", f"{tmp_path}/nbd")),
    ):
        done = run(*words, env=env, status=None)
        assert done.returncode != 0
        assert 'COPYGATE_RDMA "maybe"' in done.stderr
    monkeypatch.setenv("COPYGATE_RDMA", "maybe")
    with pytest.raises(ConfigError, match="COPYGATE_RDMA"):
        Client(nowhere)
