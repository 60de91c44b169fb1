# SPDX-License-Identifier: BSD-3-Clause
"""How a metadata server is set up."""

import contextlib
import os
from dataclasses import dataclass, field
from pathlib import Path

from gateway.errors import ConfigError
from gateway.mds.copysets.pool import REPLICAS_MAX
from gateway.rpc.curvebs import RECYCLE_BIN
from gateway.rpc.endpoint import PORT_MAX, Endpoint, parse_endpoint, parse_listen
from gateway.rpc.etcd import EtcdConfig
from gateway.security import identity as identities

LEASE_MIN_S = 1.0
LEASE_MAX_S = 4000.0
"""ProtoSession.leaseTime is a u32 in microseconds."""


@dataclass(frozen=True, slots=True)
class MdsConfig:
    """Where a metadata server keeps its data and where it listens.

    ``store`` is the SQLite file. ``listen`` are the baidu_std endpoints (for the IO core and for
    CurveBS's clients), ``grpc_listen`` the gRPC ones (command line, chunkservers); a port of 0
    picks one. Only this machine can reach it unless ``allow_remote``, or it has an identity.
    ``replicas`` is how many chunkservers have each chunk: for a new store 1 if it is
    None, and afterwards it cannot be another number.
    """

    store: Path
    listen: tuple[str, ...] = ("127.0.0.1:6700",)
    grpc_listen: tuple[str, ...] = ("127.0.0.1:6701",)
    allow_remote: bool = False
    root_password: str | None = field(default=None, repr=False)
    lease_s: float = 20.0
    heartbeat_interval_s: float = 1.0
    unstable_after_s: float = 30.0
    """A chunkserver that is silent for so long gets nothing new."""
    offline_after_s: float = 1800.0
    """What a chunkserver had that is silent for so long is made anew elsewhere."""
    schedule_interval_s: float = 5.0
    replicas: int | None = None
    copysets_per_chunkserver: int = 8
    sweep_interval_s: float = 5.0
    etcd: EtcdConfig | None = None
    """Where the metadata are if several servers share them; ``store`` is then a copy."""
    etcd_prefix: str = "copygate"
    leader_lease_s: int = 2
    """A leader that is lost is followed after that."""
    keep_deleted_h: int = 30 * 24
    """Hours that the server runs before a deleted volume is purged."""
    metrics: Endpoint | None = None
    """Where metrics are served, over HTTP."""
    advertise: str | None = None
    """The address of this server as clients give it in --mds, if it is not in ``listen``."""
    identity: str | None = None
    """The identity directory, which may still be empty, or "none". None: the default one."""
    for_links: bool = False
    """The cluster is meant for linked volumes, so it needs no chunkserver even when empty."""

    @property
    def uses_tcp(self) -> bool:
        return not all(a.startswith("unix:") for a in (*self.listen, *self.grpc_listen))

    def check(self) -> tuple[list[Endpoint], list[Endpoint]]:
        """The endpoints of ``listen`` and ``grpc_listen``. Raises ConfigError or
        InvalidArgumentError."""
        if not LEASE_MIN_S <= self.lease_s <= LEASE_MAX_S:
            raise ConfigError(
                f"the lease must be between {LEASE_MIN_S:g} and {LEASE_MAX_S:g} seconds",
                context={"lease_s": self.lease_s},
            )
        if not 1 <= self.copysets_per_chunkserver <= 1000:
            raise ConfigError(
                "the number of copysets per chunkserver must be between 1 and 1000",
                context={"copysets_per_chunkserver": self.copysets_per_chunkserver},
            )
        if self.replicas is not None and not 1 <= self.replicas <= REPLICAS_MAX:
            raise ConfigError(
                f"the number of replicas must be between 1 and {REPLICAS_MAX}",
                context={"replicas": self.replicas},
            )
        if self.offline_after_s < self.unstable_after_s:
            raise ConfigError(
                "the time until a chunkserver counts as offline must not be shorter than the "
                "time until it counts as unstable",
                context={
                    "unstable_after_s": self.unstable_after_s,
                    "offline_after_s": self.offline_after_s,
                },
            )
        for name in (
            "heartbeat_interval_s",
            "unstable_after_s",
            "offline_after_s",
            "schedule_interval_s",
            "sweep_interval_s",
        ):
            value = getattr(self, name)
            if not 0.01 <= value <= 86_400:
                raise ConfigError(
                    "the time must be between 0.01 s and a day", context={name: value}
                )
        if self.root_password is not None and not self.root_password:
            raise ConfigError(
                "the root password is empty",
                hint="set a password, or omit it to disable root access, including to "
                f"/{RECYCLE_BIN}",
            )
        remote = self.allow_remote or expects_identity(self.identity)
        baidu = [parse_listen(a, "--listen", allow_remote=remote) for a in self.listen]
        grpc = [parse_listen(a, "--grpc-listen", allow_remote=remote) for a in self.grpc_listen]
        if not baidu or not grpc:
            raise ConfigError("the metadata server needs a baidu_std and a gRPC address")
        if self.advertise is not None:
            _check_advertised(parse_endpoint(self.advertise, "--advertise"), grpc)
        return baidu, grpc


def expects_identity(named: str | None) -> bool:
    """Whether an MDS has an identity, or has been told where its identity will be."""
    if name := named or os.environ.get(identities.VARIABLE):
        return name != identities.NONE
    with contextlib.suppress(ConfigError):  # reported when the server needs it
        found = identities.find(None, "mds")
        return found is not None and "mds" in found.roles
    return False


def _check_advertised(advertised: Endpoint, listening: list[Endpoint]) -> None:
    if advertised.is_unix or advertised.is_wildcard or advertised.port == PORT_MAX:
        raise ConfigError(
            f"clients on other machines cannot connect to --advertise {advertised}",
            hint="use the HOST:PORT that clients give in --mds",
        )
    over_tcp = [endpoint for endpoint in listening if not endpoint.is_unix]
    if not over_tcp:
        raise ConfigError("--advertise requires --listen HOST:PORT")
