# SPDX-License-Identifier: BSD-3-Clause
"""`iscsi export --all-gateways`, and the warning about exports that depend on one machine."""

import contextlib
import json

import copygate
import pytest
from support import isolation
from support.advice import await_end, follow_advice
from support.gateway_machine import GatewayMachine
from support.libiscsi import IscsiError
from support.secured import SecuredStack
from support.up import Up
from support.waiting import wait_until

from gateway.library.connection import Connection

pytestmark = pytest.mark.skipif(bool(isolation.missing()), reason=str(isolation.missing()))

CHAP = "initiator", "secret-of-host1"


def test_single_path_is_named_until_the_export_has_all_gateways(tmp_path, tmp_path_factory):
    def start(number, *addresses):
        machine = GatewayMachine(up, number, tmp_path_factory.mktemp("i"), addresses)
        stack.enter_context(machine)
        wait_until(lambda: f"gate{number}" in cluster.exports.gateways())
        return machine

    def export(volume, *options, status=0):
        return up.copygate("iscsi", "export", volume, *options, status=status)

    with contextlib.ExitStack() as stack:
        up = stack.enter_context(Up(tmp_path, volumes=("sql:64M", "log:64M")))
        cluster = stack.enter_context(copygate.connect(up.ready["mds"]))
        assert "no iSCSI gateway" in export("sql", "--all-gateways", status=8).stderr
        gates = [start(1, "10.1.1.1/16")]
        cluster.exports.create("sql", portals=[gates[0].portal], chap=CHAP, allow_remote=True)
        assert not cluster.status().single_path_exports  # the whole cluster is one machine

        gates += [start(2, "10.1.2.1/16"), start(3)]
        found = json.loads(up.copygate("status", "--check", "--json").stdout)
        assert found["single_path_exports"] == [{"volume": "/sql", "machine": "host1"}]
        (done,) = follow_advice(up, "iscsi export VOLUME --all-gateways", VOLUME="sql")
        await_end(up, "--all-gateways")
        script = cluster.exports.connect_script("sql", "windows")
        assert script.multipath
        assert script.portals == tuple(gate.portal for gate in gates)
        for gate in gates:
            assert f"{gate.portal}: serving" in done.stdout
            gate.log_in(CHAP[1]).logout()
        with pytest.raises(IscsiError):
            gates[2].log_in("not-the-secret")
        assert not cluster.exports.create("sql", all_gateways=True).changed

        assert "no access control" in export("log", "--all-gateways", status=2).stderr
        for wrong in ({"network": "10.2.0.0/16"}, {"network": "lan"}, {"gateway": "gate1"}):
            with pytest.raises(copygate.InvalidArgumentError):
                cluster.exports.create("log", all_gateways=True, anyone=True, **wrong)
        assert len(cluster.exports.list().exports) == 1
        done = export("log", "--all-gateways", "--anyone", "--network", "10.1.0.0/16")
        assert "gate2 at 10.1.2.1:3260: serving" in done.stdout
        assert "gate3 was omitted" in done.stderr
        # The gateways' own prefix keeps the target in its network.
        assert "10.1.0.0/16" in cluster.exports.create("log", all_gateways=True).omitted[0].reason


def test_user_is_told_only_of_its_own_single_paths(tmp_path):
    def named(identity):
        status = stack.copygate_json("--identity", identity, "status")
        return [one["volume"] for one in status["single_path_exports"]]

    with SecuredStack(tmp_path) as stack:
        stack.add_chunkserver("--server", "other")
        admin = Connection(stack.session)
        for name in ("mine", "mine2"):
            admin.volumes.create(name, "4M")
        admin.snapshots.create("mine@s")
        for name in ("mine", "mine@s", "mine2"):
            admin.exports.create(name)
        assert named(stack.admin) == ["/mine", "/mine2", "/mine@s"]
        assert named(stack.user("user", read=["mine"])) == ["/mine", "/mine@s"]
