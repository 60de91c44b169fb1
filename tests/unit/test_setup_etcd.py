# SPDX-License-Identifier: BSD-3-Clause
"""What a new server needs to be accepted by etcd."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest
from support.setup_facts import JOIN, finish, joined, remote

from gateway.errors import ConfigError
from gateway.setup.etcd import client as etcd
from gateway.setup.model import Server
from gateway.setup.plan import plan


def with_versions(own, cluster, **servers):
    return replace(joined(9, replace(cluster, etcd_versions=servers)), etcd_version=own)


def test_older_etcd_is_refused_unless_a_remaining_server_has_it_too():
    with pytest.raises(ConfigError, match=r"etcd 3\.4"):
        plan(JOIN, with_versions((3, 4), remote(1), node1=(3, 5)))
    mixed = {"node1": (3, 4), "node2": (3, 5)}
    with pytest.raises(ConfigError, match=r"etcd 3\.5"):
        plan(replace(JOIN, replace="node1"), with_versions((3, 4), remote(3, down=[1]), **mixed))
    for facts in (
        with_versions((3, 4), remote(2), **mixed),
        with_versions((3, 10), remote(1), node1=(3, 5)),
        with_versions((3, 4), remote(3), node1=(3, 5)),  # it runs no etcd
    ):
        assert finish(JOIN, facts).machine.is_done


def test_certificate_is_renewed_if_it_lacks_a_source_address():
    now, server = datetime.now(UTC), Server("node1", "10.0.0.11", "u")
    pem = etcd.issue(server, etcd.new_authority(), now, ["10.0.0.1", "fd00::1"])
    assert not etcd.is_due(pem, 0, now, ["10.0.0.1", "10.0.0.11", "fd00::1"])
    assert etcd.is_due(pem, 0, now, ["10.0.0.2"])
