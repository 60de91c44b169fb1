# SPDX-License-Identifier: BSD-3-Clause
"""A change of an export affects only the gateways, targets and volumes that it names."""

import itertools
import socket
from dataclasses import replace

import pytest
from gateway.proto.iscsi_pb2 import ExportRecord

from gateway.errors import ConfigError, InvalidArgumentError
from gateway.iscsi import host, records, rules
from gateway.iscsi.plan import Account
from gateway.iscsi.records import Change, Surroundings

IQN = rules.default_target_name("/v")
ACL = ("iqn.2026-11.test:a",)
SETTINGS = {
    "acl": ("iqn.2026-11.test:b",), "lun": 9, "block_size": 4096, "read_only": True,
    "timeout": "9", "chap": Account("u", "x" * 12), "anyone": True, "allow_remote": True,
}  # fmt: skip


def target(gateways=1, volumes=("/v",)):
    record = ExportRecord(iqn=IQN, acl=ACL)
    for number, volume in enumerate(volumes, 1):
        record.luns.add(lun=number, volume=volume)
    for n in range(1, gateways + 1):
        record.gateways.add(gateway=f"g{n}", group=n, portals=[f"192.0.2.{n}:3260"])
    return record


@pytest.mark.parametrize("local", [None, "g1", "g3"])
def test_settings_of_the_target_leave_its_gateways_from_any_machine(local):
    for count, pair in itertools.product((1, 2), itertools.combinations(SETTINGS.items(), 2)):
        record, change = target(count), Change("/v", **dict(pair))
        assert records.choose_gateway(record, change, Surroundings(local, ("g9",))) is None
        assert records.changed(record, change, []).gateways == record.gateways


@pytest.mark.parametrize(
    ("count", "given", "around", "expected"),
    [
        (0, {}, Surroundings("g3", ("g1",)), "g3"),
        (0, {}, Surroundings(None, ("g1",)), "g1"),
        (0, {}, Surroundings(None, ("g1", "g2")), None),
        (1, {"gateway": "g2"}, Surroundings("g1"), "g2"),
        (1, {"portals": ["192.0.2.9"]}, Surroundings(), "g1"),
        (1, {"portals": ["192.0.2.9"]}, Surroundings("g3"), "g3"),
        (1, {"portals": ["192.0.2.9"]}, Surroundings("g3", add_local=False), None),
        (1, {"portals": ["192.0.2.1:3999"]}, Surroundings("g3"), "g1"),
        (1, {"group": 7}, Surroundings("g3"), "g1"),
        (2, {"portals": ["192.0.2.1"]}, Surroundings("g2"), "g1"),
        (2, {"portals": ["192.0.2.9"]}, Surroundings("g2"), "g2"),
        (2, {"portals": ["192.0.2.9"]}, Surroundings(), None),
        (2, {"portals": ["192.0.2.1", "192.0.2.2"]}, Surroundings("g3"), None),
        (2, {"group": 7}, Surroundings("g3"), None),
    ],
)
def test_gateway_is_chosen_only_if_unambiguous(count, given, around, expected):
    arguments = target(count), Change("/v", **given), around
    if expected is None:
        with pytest.raises(InvalidArgumentError, match="several"):
            records.choose_gateway(*arguments)
    else:
        assert records.choose_gateway(*arguments) == expected


@pytest.mark.parametrize("volume", ["/v", "/" + "v" * 200, "/Dir/a b@s"])
def test_default_name_never_selects_an_existing_target(volume):
    taken = []
    for _ in range(12):
        chosen = records.choose(taken, Change(volume))
        assert not chosen.luns
        assert rules.check_target_name(chosen.iqn) not in [record.iqn for record in taken]
        chosen.luns.add(lun=1, volume=f"/renamed-{len(taken)}")
        taken.append(chosen)
    assert records.choose(taken, Change(volume, iqn=taken[0].iqn)) is taken[0]


def test_restored_target_shares_a_portal_that_another_now_has():
    other, former = target(2, ["/w"]), target(2, [])
    assert records.changed(former, Change("/v"), [other]).gateways == other.gateways


def test_only_the_changed_gateway_needs_permission_for_remote_portals():
    record = target(2, ["/v"])
    record.anyone = True
    record.gateways[0].portals[:] = ["192.0.2.1:3260"]
    record.gateways[1].portals[:] = ["127.0.0.1:3260"]
    assert records.changed(record, Change("/v", gateway="g2", lun=9), []).luns[0].lun == 9
    with pytest.raises(ConfigError, match=r"192\.0\.2\.2"):
        records.changed(record, Change("/v", gateway="g2", portals=("192.0.2.2",)), [])


def test_unexport_with_a_gateway_removes_no_other_volume():
    one, two = target(1, ["/v", "/w"]), target(2, ["/v", "/w"])
    assert records.without(one, "/w", "g1") == target(1)
    assert records.without(two, "/w", "g2") == one


def test_chap_name_can_be_as_long_as_an_iqn():
    change = Change("/v", chap=Account("u" * rules.NAME_MAX, "x" * 12))
    assert records.changed(target(), change, []).chap_user == change.chap.user
    with pytest.raises(InvalidArgumentError):
        records.changed(target(), replace(change, chap=Account("u" * 224, "x" * 12)), [])


def test_gateway_keeps_its_name_unless_the_machine_is_a_clone(tmp_path, monkeypatch):
    monkeypatch.delenv("COPYGATE_RUN_FOLDER", raising=False)
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path / "state"))
    monkeypatch.setattr(host, "MACHINE_ID", tmp_path / "id")
    for machine, name, expected in (("1", "a", "a"), ("1", "b", "a"), ("2", "b", "b")):
        host.MACHINE_ID.write_text(machine)
        monkeypatch.setattr(socket, "gethostname", lambda name=name: name)
        assert host.default_gateway() == expected
        assert host.keep_name(host.name_file()) == expected
    host.name_file().write_text("")
    with pytest.raises(InvalidArgumentError):
        host.keep_name(host.name_file())


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_commands_read_an_edited_name_as_the_gateway_does(tmp_path, monkeypatch, encoding):
    path = tmp_path / "name"
    monkeypatch.setattr(host, "name_file", lambda: path)
    path.write_bytes("edited\r\n".encode(encoding))
    assert host.default_gateway() == host.keep_name(path) == "edited"


def test_gateway_starts_if_its_name_cannot_be_stored(tmp_path, caplog):
    (tmp_path / "file").touch()
    assert host.keep_name(tmp_path / "file" / "name") == socket.gethostname()
    assert "--gateway" in caplog.text
