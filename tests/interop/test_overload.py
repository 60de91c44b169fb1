# SPDX-License-Identifier: BSD-3-Clause
"""Many clients at once get no errors from the MDS, and cause none for others."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from support import scsi
from support.iscsi import Lun
from support.secured import SecuredStack
from support.tools import ROOT, run
from support.waiting import LIMIT_S

from gateway import core
from gateway.api.volumes import Volumes

ENGINE = ROOT / "build/fio/fio-copygate.so"
GIB = 1 << 30
JOBS, DEPTH = 64, 256
CLIENTS = 200


def _block(number):
    return number.to_bytes(4, "big") * 1024


@pytest.mark.skipif(not ENGINE.exists(), reason="run make fio-engine first")
def test_64_deep_fio_jobs_run_beside_an_iscsi_host(stack, targets):
    """Each read of a hole and each of the host's writes needs the MDS."""
    stack.create_volume("large", "4T")
    stack.create_volume("host", "1T")
    with core.Client(stack.mds_address) as client, client.open_volume("large") as volume:
        for index in range(0, 4096, 32):  # so that one answer covers few holes
            volume.pwrite(_block(index), index * GIB)
    fio = (
        *("fio", "--output-format=json", f"--ioengine={ENGINE}", f"--mds={stack.mds_address}"),
        *("--volume=large", "--name=flood", "--rw=randread", "--bs=4k", "--norandommap"),
        *(f"--numjobs={JOBS}", f"--iodepth={DEPTH}", f"--number_ios={2 * DEPTH}"),
    )
    with targets.target([Lun("host")]).session() as host, ThreadPoolExecutor() as pool:
        flood = pool.submit(run, *fio, timeout=5 * LIMIT_S)
        written = 0
        while not flood.done():
            host.good(scsi.write16(written % 1024 * GIB // 512, 8), _block(written))
            written += 1
            wait([flood], timeout=0.1)
        jobs = json.loads(flood.result().stdout)["jobs"]
        for number in range(written)[-1024:]:
            read = scsi.read16(number % 1024 * GIB // 512, 8)
            assert host.good(read, in_length=4096) == _block(number)
    assert [job["error"] for job in jobs] == [0] * JOBS
    assert min(job["read"]["total_ios"] for job in jobs) >= 2 * DEPTH
    assert "lease" not in flood.result().stderr
    assert "open connections" not in stack.logs()


def test_200_clients_start_at_once_after_a_power_cut(tmp_path):
    with SecuredStack(tmp_path / "stack") as stack:
        with stack.new_session() as session:
            for number in range(CLIENTS):
                Volumes(session).create(f"disk{number}", 2 * GIB)
        barrier = threading.Barrier(CLIENTS + 1)

        def boot(number):
            with core.Client(stack.mds_address, identity=stack.admin) as client:
                barrier.wait()
                with client.open_volume(f"disk{number}") as volume:
                    assert volume.pread(4096, 0) == bytes(4096)
                    volume.pwrite(_block(number), GIB)
                    assert volume.pread(4096, GIB) == _block(number)

        stack.chunkserver.kill()
        stack.mds.kill()
        with ThreadPoolExecutor(CLIENTS) as pool:
            boots = [pool.submit(boot, number) for number in range(CLIENTS)]
            try:
                stack.mds.start()
                stack.chunkserver.start()
                barrier.wait(LIMIT_S)
            except BaseException:
                barrier.abort()
                raise
            assert [repr(error) for one in boots if (error := one.exception())] == []
        assert "open connections" not in stack.logs()
