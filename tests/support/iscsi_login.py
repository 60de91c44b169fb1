# SPDX-License-Identifier: BSD-3-Clause
"""iSCSI logins and discovery, step by step."""

import hashlib
import socket
import struct
from pathlib import Path

from support.iscsi_service import secret_file
from support.libiscsi import Session
from support.waiting import LIMIT_S

SECURITY, TO_OPERATIONAL, OPERATIONAL, TO_FULL_FEATURE = 0x00, 0x81, 0x04, 0x87
REFUSED = 0x0201


class Login:
    """A login, one request at a time. Without a target it is for discovery."""

    def __init__(self, portal, target=None, initiator="iqn.2026-11.test:x"):
        self.socket = socket.create_connection(portal.split(":"), LIMIT_S)
        self._first = {"InitiatorName": initiator}
        self._first |= {"TargetName": target} if target else {"SessionType": "Discovery"}
        self.flags = self.status = None
        self.status_numbers = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, flags, opcode=0x43, **keys):
        text = "".join(f"{key}={value}\0" for key, value in (self._first | keys).items()).encode()
        self._first = {}
        header = struct.pack(">BBxxIHI6xi", opcode, flags, len(text), 0x4000, 1, -1)
        self.socket.sendall(header.ljust(48, b"\0") + text + bytes(-len(text) % 4))

    def step(self, flags, opcode=0x43, **keys):
        """Returns the keys of the response, or None if the target closes the connection."""
        self.send(flags, opcode, **keys)
        with self.socket.makefile("rb") as stream:
            if not (header := stream.read(48)):
                return None
            length = int.from_bytes(header[5:8], "big")
            text = stream.read(length + -length % 4)
        self.flags, self.status = header[1], int.from_bytes(header[36:38], "big")
        self.status_numbers.append(int.from_bytes(header[24:28], "big"))
        return dict(pair.split("=") for pair in text.decode().split("\0") if pair)

    def challenge(self, algorithms="5"):
        assert self.step(SECURITY, AuthMethod="CHAP")["AuthMethod"] == "CHAP"
        return self.step(SECURITY, CHAP_A=algorithms)

    def respond(self, challenge, account, **more):
        user, secret = account
        response = chap(int(challenge["CHAP_I"]), secret, challenge["CHAP_C"])
        return self.step(TO_OPERATIONAL, CHAP_N=user, CHAP_R=response, **more)

    def targets(self):
        self.step(TO_FULL_FEATURE)
        return self.step(0x80, opcode=0x44, SendTargets="All")


def chap(identifier, secret, challenge):
    text = bytes([identifier]) + secret.encode() + bytes.fromhex(challenge[2:])
    return "0x" + hashlib.md5(text, usedforsecurity=False).hexdigest()


def options(folder: Path, account, option="--chap"):
    return option, account[0], f"{option}-secret-file", secret_file(folder, account[1])


def discovered(portal, account=None):
    with Session(portal, None, chap=account) as session:
        return sorted(name.rpartition(":")[2] for name in session.discover())
