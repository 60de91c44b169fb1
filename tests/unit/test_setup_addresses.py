# SPDX-License-Identifier: BSD-3-Clause
"""Which addresses `copygate setup` takes for the machine's own."""

import json
from ipaddress import ip_address

import pytest

from gateway.iscsi import control
from gateway.iscsi.vrrp import files, keepalived
from gateway.setup import addresses


@pytest.mark.parametrize(("own", "other"), [("10.0.0.1", "10.0.0.50"), ("fd00::1", "fd00::50")])
def test_floating_address_is_not_the_machines_own(monkeypatch, tmp_path, own, other):
    links = json.dumps([{"addr_info": [{"local": own}, {"local": other}]}])
    monkeypatch.setattr(addresses.subprocess, "check_output", lambda _: links)
    monkeypatch.setattr(addresses.resolve, "is_own", lambda _: True)
    monkeypatch.setattr(control, "SERVICE", tmp_path / "gateway")
    assert addresses.own() == [own, other]

    folder = files.folder_of(control.SERVICE)
    folder.mkdir()
    instance = keepalived.Instance(ip_address(other), "eth0", 2, ip_address(own), ())
    (folder / files.CONFIG).write_text(keepalived.configuration({instance}, folder))
    assert addresses.own() == [own]
    assert (addresses.is_usable(own), addresses.is_usable(other)) == (True, False)
