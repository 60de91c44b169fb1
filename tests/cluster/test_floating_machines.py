# SPDX-License-Identifier: BSD-3-Clause
"""Hosts at a floating address outlast the machine that holds it and leads the MDS and etcd.

There are three machines with three disks each, and TLS. Or two and a witness lose their link.
"""

import logging

import pytest
from chaos.floating import site as sites
from chaos.floating.trial import POWER_OFF, REBOOT, SILENT, cut_link, lose_holder


@pytest.mark.skipif(sites.missing() is not None, reason=str(sites.missing()))
@pytest.mark.timeout(600)
@pytest.mark.parametrize("fault", [POWER_OFF, SILENT, REBOOT], ids=["off", "silent", "reboot"])
async def test_hosts_continue_without_the_leading_machine(fault, tmp_path, caplog):
    caplog.set_level(logging.INFO, "support.windows")
    with sites.running(tmp_path, sites.FULL) as site, site.network.entered(sites.CLIENTS):
        print(await lose_holder(site, "disk", fault, leads=True))


@pytest.mark.skipif(sites.missing() is not None, reason=str(sites.missing()))
@pytest.mark.timeout(600)
@pytest.mark.parametrize("leads", [True, False], ids=["holder-leads", "standby-leads"])
async def test_hosts_continue_without_the_link_of_a_pair(leads, tmp_path, caplog):
    caplog.set_level(logging.INFO, "support.windows")
    with sites.running(tmp_path, sites.PAIR) as site, site.network.entered(sites.CLIENTS):
        print(await cut_link(site, "disk", leads_mds=leads, leads_etcd=leads))
