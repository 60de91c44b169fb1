# SPDX-License-Identifier: BSD-3-Clause
"""Logins to a gateway: rounds, CHAP algorithms, CHAP for discovery, and digests."""

import json
import random
import struct
from pathlib import Path

import pytest
from support import scsi
from support.iscsi import missing
from support.iscsi_login import (
    OPERATIONAL,
    REFUSED,
    SECURITY,
    TO_FULL_FEATURE,
    TO_OPERATIONAL,
    Login,
    chap,
    discovered,
    options,
)
from support.iscsi_service import PREFIX, Iscsi
from support.libiscsi import IscsiError
from support.raw_iscsi import PARAMETERS, RawSession
from support.waiting import wait_until

pytestmark = pytest.mark.skipif(missing() is not None, reason=str(missing()))

TARGET = f"{PREFIX}:a"
ALICE, BOB, GATE = (
    ("alice", "secret-of-alice"),
    ("bob", "secret-of-bob"),
    ("gate", "gate-secret!"),
)
EDK2_OFFER = {
    **{"HeaderDigest": "None", "DataDigest": "None", "ErrorRecoveryLevel": "0", "InitialR2T": "No"},
    **{"ImmediateData": "Yes", "MaxRecvDataSegmentLength": "65536", "MaxBurstLength": "262144"},
    **{"FirstBurstLength": "65536", "MaxConnections": "1", "DataPDUInOrder": "Yes"},
    **{"DataSequenceInOrder": "Yes", "DefaultTime2Wait": "2", "DefaultTime2Retain": "20"},
    "MaxOutstandingR2T": "1",
}


def wait_for_refusal(iscsi: Iscsi, attempt, word):
    """Repeats the attempt, because only one refusal per second is logged."""

    def listed():
        attempt()
        refused = json.loads(iscsi.command("sessions", "--json").stdout)["refused"]
        return any(word in login["reason"] for login in refused)

    wait_until(listed, f"a refusal with '{word}'")


def test_operational_stage_takes_one_round_whatever_is_offered(iscsi: Iscsi):
    (portal,) = iscsi.export("a")["portals"]
    omissions = [(), ("InitialR2T",), ("FirstBurstLength", "MaxBurstLength"), tuple(EDK2_OFFER)]
    for omitted in omissions:
        offer = {key: value for key, value in EDK2_OFFER.items() if key not in omitted}
        for with_security_stage in (True, False):
            with Login(portal, TARGET) as login:
                if with_security_stage:
                    login.step(TO_OPERATIONAL, AuthMethod="None")
                answer = login.step(TO_FULL_FEATURE, **offer)
                assert (login.flags, login.status) == (TO_FULL_FEATURE, 0)
                answer.pop("TargetPortalGroupTag", None)
                assert answer == offer | {"MaxRecvDataSegmentLength": "1048576"}

    with Login(portal, TARGET) as login:  # an initiator that chooses to take two rounds
        answer = login.step(OPERATIONAL, InitialR2T="No")
        assert answer["MaxRecvDataSegmentLength"] == answer["MaxBurstLength"] == "1048576"
        bursts = {key: answer[key] for key in ("MaxBurstLength", "FirstBurstLength")}
        assert login.step(TO_FULL_FEATURE, **bursts) == {}
        assert login.flags == TO_FULL_FEATURE


def test_md5_is_selected_among_chap_algorithms(iscsi: Iscsi, tmp_path: Path):
    (portal,) = iscsi.export("a", *options(tmp_path, ALICE))["portals"]
    for target in (TARGET, None):
        for algorithms in ("5", "7,5", "5,7", "8,7,6,5", "55,5"):
            with Login(portal, target) as login:
                challenge = login.challenge(algorithms)
                assert challenge["CHAP_A"] == "5"
                login.respond(challenge, ALICE)
                assert (login.flags, login.status) == (TO_OPERATIONAL, 0)

    def without_md5():
        with Login(portal, TARGET) as login:
            assert "CHAP_A" not in login.challenge("8,7,55")
            assert login.status == REFUSED

    wait_for_refusal(iscsi, without_md5, "MD5")


def test_discovery_accepts_chap_of_the_export(iscsi: Iscsi, tmp_path: Path):
    (portal,) = iscsi.export("a")["portals"]

    def without_account():
        with Login(portal) as login:
            login.step(SECURITY, AuthMethod="CHAP")
            assert login.status == REFUSED

    wait_for_refusal(iscsi, without_account, "no CHAP secret")
    iscsi.export_as_is("a", *options(tmp_path, ALICE), *options(tmp_path, GATE, "--mutual-chap"))
    with Login(portal) as login:
        challenge = login.challenge()
        # Other logins in between need no secret, or have the secret of another target.
        assert discovered(portal) == discovered(portal, BOB) == ["a"]
        own = "0x" + "5a" * 16
        answer = login.respond(challenge, ALICE, CHAP_I="9", CHAP_C=own)
        assert answer == {"CHAP_N": GATE[0], "CHAP_R": chap(9, GATE[1], own)}
        assert login.targets()["TargetName"] == TARGET
    for wrong in (BOB, GATE, (ALICE[0], BOB[1])):
        with Login(portal) as login:
            login.respond(login.challenge(), wrong)
            assert login.status == REFUSED


def test_required_discovery_chap_hides_the_target_at_every_portal(iscsi: Iscsi, tmp_path: Path):
    iscsi.stack.create_volume("b", "1G")
    assert "--chap" in iscsi.command("export", "a", "--discovery-chap", status=2).stderr
    (first,) = iscsi.export("a", *options(tmp_path, ALICE), "--discovery-chap")["portals"]
    (second,) = iscsi.export("b", *options(tmp_path, BOB))["portals"]
    assert iscsi.exports()["a"]["discovery_chap"]

    def refused(account=None):
        with pytest.raises(IscsiError, match="login"):
            discovered(first, account)

    wait_for_refusal(iscsi, refused, "CHAP for discovery")
    refused(BOB)
    assert discovered(first, ALICE) == ["a", "b"]
    assert discovered(second) == discovered(second, ALICE) == ["b"]
    with Login(second) as login:
        login.respond(login.challenge(), BOB)
        assert login.step(TO_FULL_FEATURE, CHAP_N=ALICE[0]) is not None
        assert login.step(0x80, opcode=0x44, SendTargets=TARGET) == {}
    with Login(first) as login:  # without a login
        assert login.step(0x80, opcode=0x44, SendTargets="All") is None

    iscsi.daemon.stop()
    iscsi.daemon.start()
    changed = (ALICE[0], "another-secret")
    for account in (ALICE, changed):
        iscsi.export_as_is("a", *options(tmp_path, account))
        refused()
        assert discovered(first, account) == ["a", "b"]
    refused(ALICE)
    iscsi.export_as_is("a", "--no-discovery-chap")
    assert discovered(first) == discovered(second) == ["a", "b"]


def _crc_of_byte(value):
    for _ in range(8):
        value = value >> 1 ^ 0x82F63B78 * (value & 1)
    return value


CRC_TABLE = [_crc_of_byte(value) for value in range(256)]


def digest(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return (crc ^ 0xFFFFFFFF).to_bytes(4, "little")


class DigestSession(RawSession):
    """Uses the digests that it has negotiated. `damage` is a byte of the next PDU to change."""

    header_digest = data_digest = False
    damage = None

    def __init__(self, portal, header, data):
        offer = {**PARAMETERS, "HeaderDigest": header, "DataDigest": data}
        super().__init__(portal, TARGET, parameters=offer)
        self.header_digest = self.negotiated["HeaderDigest"] == "CRC32C"
        self.data_digest = self.negotiated["DataDigest"] == "CRC32C"

    def _encode(self, header, data):
        data += bytes(-len(data) % 4)
        header += digest(header) if self.header_digest else b""
        return header + data + (digest(data) if self.data_digest and data else b"")

    def _send(self, header, data=b""):
        header = header[:5] + len(data).to_bytes(3, "big") + header[8:].ljust(40, b"\0")
        pdu = bytearray(self._encode(header, data))
        if self.damage is not None:
            pdu[self.damage] ^= 1
        self.socket.sendall(pdu)

    def _next_pdu(self):
        length = int.from_bytes(self._received[5:8], "big")
        start = 48 + 4 * self.header_digest
        whole = start + length + -length % 4 + 4 * (self.data_digest and length > 0)
        if len(self._received) < whole:
            return None
        pdu = bytes(self._received[:whole])
        del self._received[:whole]
        header, data = pdu[:48], pdu[start : start + length]
        assert pdu == self._encode(header, data)
        return header, data


def test_text_requests_between_commands_are_answered_in_a_normal_session(iscsi: Iscsi):
    (portal,) = iscsi.export("a")["portals"]
    own = f"TargetName={TARGET}\0TargetAddress={portal},1\0".encode()
    exchanges = {b"SendTargets=\0": own, b"": b"", b"SendTargets=All\0": b"SendTargets=Reject\0"}
    for digests in ("None", "CRC32C"):
        with DigestSession(portal, digests, digests) as session:
            assert session.run(scsi.write16(0, 8), b"d" * 4096).status == scsi.GOOD
            for number, (keys, expected) in enumerate([*exchanges.items()] * 2):
                before = session.submit(scsi.read16(0, 8), in_length=4096)
                text = session.text(keys, immediate=number % 2 == 1)
                after = session.submit(scsi.read16(0, 8), in_length=4096)
                assert session.wait([before, text, after])
                assert text.answer.data == expected
                assert before.answer.data == after.answer.data == b"d" * 4096


def test_digests_follow_the_initiators_preference(iscsi: Iscsi):
    assert digest(bytes(32)).hex() == "aa36918a"  # RFC 7143, A.4
    (portal,) = iscsi.export("a")["portals"]
    data = random.Random(1).randbytes(600 * 512)
    offers = [
        ("CRC32C", "CRC32C"),
        ("CRC32C,None", "None,CRC32C"),
        ("None", "CRC32C"),
        ("None,CRC32C", "None"),
    ]
    for number, offer in enumerate(offers):
        with DigestSession(portal, *offer) as session:
            enabled = tuple(values.startswith("CRC32C") for values in offer)
            assert (session.header_digest, session.data_digest) == enabled
            assert session.run(scsi.test_unit_ready()).status == scsi.GOOD  # after sense data
            start = number * 1000
            writes = [session.submit(scsi.write16(start, 600), data)]
            writes += [session.submit(scsi.write16(start + 600 + n, 1), data[:512]) for n in (0, 1)]
            assert session.wait(writes)
            read = session.run(scsi.read16(start, 602), in_length=602 * 512)
            assert read.data == data + data[:512] * 2


def test_discovery_uses_digests_only_if_the_initiator_insists(iscsi: Iscsi):
    (portal,) = iscsi.export("a")["portals"]
    with Login(portal) as login:
        assert login.step(TO_FULL_FEATURE, HeaderDigest="CRC32C,None")["HeaderDigest"] == "None"
    with Login(portal) as login:
        offer = {"HeaderDigest": "CRC32C", "DataDigest": "CRC32C"}
        assert offer.items() <= login.step(TO_FULL_FEATURE, **offer).items()
        text = b"SendTargets=All\0"
        header = struct.pack(">BBxxI12xi24x", 0x44, 0x80, len(text), -1)
        login.socket.sendall(header + digest(header) + text + digest(text))
        with login.socket.makefile("rb") as stream:
            header = stream.read(48)
            assert stream.read(4) == digest(header)
            length = int.from_bytes(header[5:8], "big")
            text = stream.read(length + -length % 4)
            assert stream.read(4) == digest(text)
        assert TARGET.encode() in text


def test_write_with_a_wrong_digest_changes_nothing(iscsi: Iscsi):
    (portal,) = iscsi.export("a")["portals"]
    lba_byte, data_byte = 41, 1000
    for damage in (lba_byte, data_byte, -5, -1):
        with DigestSession(portal, "CRC32C", "CRC32C") as session:
            session.run(scsi.test_unit_ready())
            session.damage = damage
            with pytest.raises(ConnectionError):
                session.execute(scsi.write16(0, 8), b"x" * 4096)
    with RawSession(portal, TARGET) as session:
        assert session.run(scsi.read16(0, 16), in_length=8192).data == bytes(8192)
    wait_until(lambda: "wrong digest" in iscsi.log.read_text(), "the log line")
