# SPDX-License-Identifier: BSD-3-Clause
"""What an NBD server passes to its TLS relay, as one line on the relay's standard input."""

import json
from dataclasses import asdict, dataclass, field

from gateway.nbd.tls import Tls

READY = b"ready\n"
"""The relay prints it when it accepts clients."""


@dataclass(frozen=True)
class Settings:
    tls: Tls
    listener_fd: int
    """The socket at which clients connect."""
    server_fd: int
    """An O_PATH descriptor of the server's unix socket."""
    unnamed: str | None
    """The volume for clients that give no export name."""
    read_only: bool
    mds_grpc: str
    owner: str
    root_password: str | None = field(repr=False)
    audit_log: str | None
    log_level: str

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode() + b"\n"

    @staticmethod
    def decode(line: bytes) -> Settings:
        fields = json.loads(line)
        return Settings(**fields | {"tls": Tls(**fields["tls"])})
