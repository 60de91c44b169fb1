# SPDX-License-Identifier: BSD-3-Clause
"""The loop of copygate-portal, without a network and keepalived."""

import errno
from ipaddress import ip_interface
from unittest.mock import Mock

from gateway.iscsi.vrrp import service


def test_failed_check_of_one_address_does_not_affect_another(tmp_path, monkeypatch):
    own, requests = ip_interface("10.0.0.1/24"), []
    common = {"source": "10.0.0.1", "peers": [], "priority": 9, "held_s": None, "stale": []}
    offers = [common | {"ip": f"10.0.0.{n}", "peer_holds": n == 51} for n in (50, 51)]

    def ask(*_, **request):
        requests.append(request)
        return {"offers": offers}

    link = service.network.Link(1, "lo", own, is_tentative=False)
    monkeypatch.setattr(service.control, "ask", ask)
    monkeypatch.setattr(service.keepalived, "find", lambda: "keepalived")
    monkeypatch.setattr(service, "Keepalived", lambda _: Mock(problem=lambda _: "", held=set))
    monkeypatch.setattr(service.network, "links", lambda: {own.ip: link})
    monkeypatch.setattr(service.network, "solicit", Mock(side_effect=OSError(errno.ENETDOWN, "x")))
    portal = service.Service(tmp_path, tmp_path)
    portal.tick()
    portal.tick()
    assert not requests[-1]["problem"]
    assert [key for key, text in requests[-1]["problems"].items() if text] == ["10.0.0.50 10.0.0.1"]
