# SPDX-License-Identifier: BSD-3-Clause
"""Operations on the whole cluster, and kills. They run in the main thread, which owns the daemons.

Each function takes the Admin and the Health.
"""

import contextlib
import time

import copygate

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
    with _down(admin, admin.random.choice(admin.site.metadata_hosts)):
        health.check_outage()


def kill_gateway(admin, _):
    with _down(admin, admin.random.choice(("iscsi", SECOND))):
        pass


def dead_gateway(admin, health):
    with health.export(), _down(admin, "iscsi"):
        health.check_dead_gateway()


def pool_limit(admin, _):
    settings = admin.random.choice(({}, {"read_bandwidth": "200M"}))
    admin.do("site.limits.set_pool", admin.random.choice(list(POOLS)), clear=True, **settings)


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
    """Returns to the initial numbers of replicas, and waits until the cluster is ready."""
    for pool, count in REPLICAS.items():
        admin.do("site.pools.set_replicas", pool, count, allow_fewer=True, busy=Busy.TEMPORARY)
    health.await_ready()


OPERATIONS = {
    "kill-chunkserver": (kill_chunkserver, 4),
    "kill-mds": (kill_mds, 3),
    "kill-gateway": (kill_gateway, 2),
    "dead-gateway": (dead_gateway, 2),
    "pool-limit": (pool_limit, 1),
    "replicas": (replicas, 4),
    "lower-after-kill": (lower_after_kill, 2),
    "retire": (retire, 2),
}
