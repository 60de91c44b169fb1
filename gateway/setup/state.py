# SPDX-License-Identifier: BSD-3-Clause
"""What setup stores: its files on this machine, and the records in the MDS."""

import json
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from gateway import filestat
from gateway.api import join
from gateway.base.session import Session
from gateway.errors import ConfigError, ProtocolError
from gateway.proto import security_pb2 as sec
from gateway.security import identity
from gateway.setup.model import (
    DATA,
    Applied,
    Cluster,
    Disk,
    Machine,
    Pending,
    Secrets,
    Server,
    Stage,
)

DIRECTORY = Path("/var/lib/copygate-setup")
MACHINE, APPLIED, CLUSTER, SEEDS = "machine.json", "applied.json", "cluster.json", "joined.json"
ENROLLED = "enrolled"
"""Exists if the token has created the machine's own identity, which a refusal must delete."""
VOTE = DIRECTORY / "etcd-vote"
"""Empty if etcd lists this server's member truly, or else the ID of the member to replace."""
GAVE_UP = "gave-up"
"""In a chunkserver's directory, for Place.gave_up."""
IDENTITIES = {
    "machine": identity.SYSTEM_DIRECTORY,
    "admin": Path("/root/.config/copygate/identity"),
    "token": DIRECTORY / "identity",
    "used token": DIRECTORY / "identity.used",
}
"""A token makes a joining machine an administrator, but only until its setup is complete."""
STORES = {
    "mds": DATA / "mds/metadata.sqlite",
    "copy": DATA / "mds/copy.sqlite",
    "chunkserver": DATA / "chunkserver/identity",
    "etcd": Path("/var/lib/copygate-etcd/member"),
}


@dataclass(frozen=True, slots=True)
class Local:
    machine: Machine | None
    applied: Applied
    cluster: Cluster | None
    seeds: Sequence[str]
    """The metadata servers of the token with which this machine has joined."""

    @property
    def servers(self) -> Sequence[str]:
        return [one.mds for one in self.cluster.metadata_servers] if self.cluster else self.seeds


def load() -> Local:
    machine, applied, cluster = _read(MACHINE), _read(APPLIED), _read(CLUSTER)
    if machine is not None:
        disks = tuple(Disk(**one) for one in machine["disks"])
        keys = ("replaced_disks", "backups", "given_up_by")
        lists = {key: tuple(machine.get(key, ())) for key in keys}
        machine = _known(Machine, machine | lists | _operation(machine) | {"disks": disks})
    return Local(
        machine,
        Applied(tuple(applied["units"]), applied["settings"]) if applied else Applied(),
        cluster and _cluster(cluster),
        _read(SEEDS) or (),
    )


def _operation(stored: dict[str, Any]) -> dict[str, Any]:
    """A new address is stored as a part of `pending`."""
    pending, address = stored.get("pending", ""), ""
    if pending.startswith(Pending.SET_ADDRESS):
        pending, address = pending.split()
    stage = Stage(stored.get("stage", 0))
    return {"pending": Pending(pending), "stage": stage, "moves_to": address}


def finished_machine() -> Machine:
    if (machine := load().machine) is None or not machine.is_done:
        raise ConfigError(
            "this needs a machine that `copygate setup` has set up completely",
            hint="see `copygate setup`, or `copygate manual reference/cluster-by-hand`",
        )
    machine.check_nothing_pending()
    return machine


def save(name: str, value: Machine | Applied | Cluster | list[str]) -> None:
    stored: Any = value if isinstance(value, list) else asdict(value)
    if isinstance(value, Machine):
        stored["pending"] = f"{value.pending} {stored.pop('moves_to')}".strip()
    data = json.dumps(stored, indent=2)
    identity.replace_file(DIRECTORY / name, f"{data}\n".encode(), 0o600)


def _read(name: str) -> Any:
    try:
        return json.loads((DIRECTORY / name).read_bytes())
    except FileNotFoundError:
        return None


def _known(kind: Any, values: dict[str, Any]) -> Any:
    """Ignores the keys of a later release."""
    return kind(**{key: values[key] for key in values.keys() & kind.__dataclass_fields__.keys()})


def _cluster(data: dict[str, Any]) -> Cluster:
    lists = {key: tuple(_known(Server, one) for one in data[key]) for key in ("servers", "former")}
    rest = {"leaving": tuple(data["leaving"]), "secrets": _known(Secrets, data["secrets"])}
    rest["giving_up"] = tuple(data.get("giving_up", ()))
    cluster: Cluster = _known(Cluster, data | lists | rest)
    return cluster


def session(servers: Sequence[str], *preferred: str) -> Session:
    """With the first of these identities that exists."""
    directories = [IDENTITIES[name] for name in preferred]
    found = (one for one in directories if filestat.exists(one / identity.PEM_FILE))
    return Session(",".join(servers), identity=str(next(found, directories[-1])))


def get(mds: Session, name: str) -> sec.GetSetupResponse:
    """The record has its secret part if the identity has the role mds."""
    own = identity.find(mds.identity)
    request = sec.GetSetupRequest(name=name, with_secret=own is not None and "mds" in own.roles)
    return join.call(mds, "GetSetup", request, sec.GetSetupResponse)


def put(mds: Session, name: str, record: sec.SetupRecord, if_revision: int) -> None:
    """Raises BusyError if the record has another revision."""
    request = sec.SetSetupRequest(name=name, record=record, if_revision=if_revision)
    join.call(mds, "SetSetup", request, sec.SetupRecord)


def fetch(mds: Session) -> tuple[Cluster, int]:
    """The cluster's record, and by how many seconds this machine's clock is ahead."""
    reply = get(mds, "cluster")
    return decode(reply.record), int(time.time()) - reply.now_s


def decode(record: sec.SetupRecord) -> Cluster:
    if not record.revision:
        return Cluster()
    try:
        rest = {"revision": record.revision, "secrets": json.loads(record.secret or b"{}")}
        return _cluster(json.loads(record.public) | rest)
    except (KeyError, TypeError, ValueError) as error:
        raise ProtocolError(f"the cluster's setup record is invalid: {error}") from error


def store(mds: Session, cluster: Cluster, if_revision: int) -> None:
    record = sec.SetupRecord(
        revision=cluster.revision,
        public=json.dumps(asdict(replace(cluster, secrets=Secrets()))).encode(),
        secret=json.dumps(asdict(cluster.secrets)).encode(),
    )
    put(mds, "cluster", record, if_revision)
