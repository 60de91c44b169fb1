# SPDX-License-Identifier: BSD-3-Clause
"""Operations on the whole cluster, and kills. They run in the main thread, which owns the daemons.

Each function takes the Admin and the Health.
"""

import contextlib
import shutil
import time

import copygate
from support.tools import COPYGATE, run

from chaos.metadata import FIRST
from chaos.operations import volume_work
from chaos.operations.admin import Busy
from chaos.operations.model import RefusedError
from chaos.operations.site import CHUNKSERVERS, POOLS, REPLICAS, SECOND


@contextlib.contextmanager
def _down(admin, name):
    daemon = admin.site.daemons[name]
    daemon.kill()
    admin.site.note(f"killed {name}")
    yield
    time.sleep(admin.random.uniform(0, 2))
    daemon.start()
    admin.site.note(f"started {name}")


def _set_replicas(admin, pool, count, *, wait):
    admin.do(
        "site.pools.set_replicas", pool, count, allow_fewer=True, wait=wait,
        busy=Busy.FINAL, long=True,
    )  # fmt: skip


def _held(admin, host):
    return admin.do("copysets.list", chunkserver=admin.site.ids[host])


def kill_chunkserver(admin, health):
    host = admin.random.choice(CHUNKSERVERS)
    with _down(admin, host):
        if _held(admin, host):
            health.check_outage()


def kill_mds(admin, health):
    with _down(admin, FIRST):
        health.check_outage()


def kill_gateway(admin, _):
    with _down(admin, admin.random.choice(("iscsi", SECOND))):
        pass


def replicas(admin, _):
    pool = admin.random.choice(list(POOLS))
    count = admin.random.randint(1, min(3, len(POOLS[pool])))
    _set_replicas(admin, pool, count, wait=admin.random.random() < 0.5)


def lower_after_kill(admin, health):
    """Two of three replicas are running, so IO must go on whatever is removed."""
    reset(admin, health)
    with _down(admin, admin.random.choice(POOLS["default"])):
        with contextlib.suppress(RefusedError):
            _set_replicas(admin, "default", admin.random.choice((1, 2)), wait=False)
            time.sleep(4)  # for the removals to begin
        health.await_io("default")


def retire(admin, _):
    server = admin.site.ids[admin.random.choice(CHUNKSERVERS)]
    wait = admin.random.random() < 0.5
    refusals = (copygate.NoSpaceError, copygate.InvalidArgumentError)
    try:
        admin.do("copysets.retire", server, wait=wait, busy=Busy.FINAL, final=refusals, long=True)
        time.sleep(admin.random.uniform(0, 2))
    finally:
        admin.do("copysets.cancel_retirement", server)


def reset(admin, health):
    """Returns to the initial numbers of replicas, and waits until the cluster is healthy."""
    for pool, count in REPLICAS.items():
        admin.do("site.pools.set_replicas", pool, count, allow_fewer=True, busy=Busy.TEMPORARY)
    health.await_healthy()


def recover_metadata(admin):
    """Loses the metadata and restores a backup, which lacks one volume."""
    site = admin.site
    data, backup = site.cluster.metadata.disk.path / FIRST, site.folder / admin.model.name("mds")
    run(COPYGATE, "mds", "--data", data, "backup", backup)
    volume = volume_work.create(admin, ready=False)
    with _down(admin, FIRST):
        shutil.rmtree(data)
        run(COPYGATE, "mds", "--data", data, "restore", backup)
    admin.do("recover_metadata", long=True)
    size = max(admin.do("site.volumes.get", volume.name).size, volume.content.size)
    admin.do("site.volumes.resize", volume.name, size)
    volume.content.size = volume.content.largest = size
    volume.ready = True


OPERATIONS = {
    "kill-chunkserver": (kill_chunkserver, 4),
    "kill-mds": (kill_mds, 3),
    "kill-gateway": (kill_gateway, 2),
    "replicas": (replicas, 4),
    "lower-after-kill": (lower_after_kill, 2),
    "retire": (retire, 2),
}
