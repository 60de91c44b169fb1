# SPDX-License-Identifier: BSD-3-Clause
"""Every table fits a window of 1280 pixels, also with long names and states."""

import pytest
from support.browsing import log_in, overflowing_tables, screenshot
from support.fs import Shares
from support.secured import SecuredStack
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(5 * LIMIT_S)

VOLUME = "hyperv-cluster-oslo/sqlserver2022_production_transactionlog_01"
MACHINE, POOL = "storage-rack12-node05.oslo.example.com", "nvme-production-oslo"
WITHOUT_TABLE = {"/", "/account"}


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    """A dead disk shows sooner."""
    with SecuredStack(
        tmp_path_factory.mktemp("c"), mds_options=("--unstable-after", "10s")
    ) as made:
        yield made


@pytest.fixture
def crowded(secured, cluster, api):
    """Gives each table a row, and its cells long texts."""
    topology = secured.folder / "pools.toml"
    topology.write_text(f'[[pool]]\nname = "{POOL}"\nreplicas = 1\n')
    secured.copygate("topology", "apply", topology)
    place = "--server", MACHINE, "--zone", MACHINE, "--pool", POOL
    _, lost = (secured.add_chunkserver(*place) for _ in range(2))
    cluster.volumes.create_directory(VOLUME.partition("/")[0])
    for name in (VOLUME, f"{VOLUME}-old"):
        cluster.volumes.create(name, "1023G", pool=POOL)
    cluster.volumes.delete(f"{VOLUME}-old")
    snapshot = cluster.snapshots.create(f"{VOLUME}@before-cumulative-update-2027-01").path
    cluster.clones.create(snapshot, f"{VOLUME}-test")
    cluster.backups(secured.folder / "backups").create(VOLUME)
    portals = ["[2001:db8:1234:5678:9abc:def0:1234:5678]:3260", "192.0.2.100:3260"]
    cluster.exports.create(VOLUME, portals=portals, anyone=True, allow_remote=True)
    secured.user("backup-operator@oslo.example.com", write=[VOLUME])
    with Shares(secured) as shares, cluster.volumes.open(VOLUME):
        shares.service("--identity", secured.user("files", ["gateway"])).start()
        shares.fs("create", "department-engineering-shared", "--capacity", "1000T")
        api("PUT /retirements/3")
        lost.kill()
        wait_until(lambda: not cluster.status().chunkservers[2].online, interval=0.3)
        wait_until(cluster.volume_load, interval=0.3)
        yield


@pytest.mark.usefixtures("crowded")
def test_every_table_fits_1280_pixels(page, web):
    log_in(page, web.link())
    linked = [one.get_attribute("href") for one in page.locator("header nav a").all()]
    too_wide = {}
    for path in (*linked, "/directories", "/backups/history", f"/volumes/{VOLUME}"):
        assert page.goto(web.url + path).ok
        assert page.locator("table").count() or path in WITHOUT_TABLE, path
        too_wide |= overflowing_tables(page)
        screenshot(page, f"width{path[:16].replace('/', '-')}")
    assert not too_wide
