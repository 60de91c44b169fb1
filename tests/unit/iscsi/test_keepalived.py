# SPDX-License-Identifier: BSD-3-Clause
"""The configuration of keepalived."""

import re
from ipaddress import ip_address
from pathlib import Path

from gateway.iscsi.vrrp.keepalived import Instance, configuration


def test_only_gateway_advertises_neither_by_multicast_nor_to_its_own_socket():
    instance = Instance(ip_address("10.0.0.50"), "eth0", 2, ip_address("10.0.0.1"), ())
    [peers] = re.findall(r"unicast_peer {([^}]*)}", configuration({instance}, Path("/run/x")))
    assert peers.split() == ["10.0.0.50"]
