# SPDX-License-Identifier: BSD-3-Clause
"""Carries out the planner's steps, mostly through the operations that the commands use too."""

import contextlib
import grp
import os
import pwd
import secrets
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from gateway import cancellation, filestat, releases
from gateway.api import join
from gateway.api.copysets import Copysets
from gateway.api.pools import Pools
from gateway.api.security import MACHINE_ROLES, Security
from gateway.api.users import Users
from gateway.backup import encryption
from gateway.base import token as token_text
from gateway.base.progress import NoticeCallback, ProgressCallback
from gateway.base.session import Session
from gateway.client import listed
from gateway.daemon import data_disk, installation
from gateway.errors import (
    AccessError,
    BusyError,
    CopygateError,
    ExistsError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
    UnsupportedError,
)
from gateway.health import health
from gateway.proto.pools_pb2 import SetPoolReplicasRequest
from gateway.report import mailing, smtp
from gateway.report.urls import AlertUrl
from gateway.rpc.endpoint import parse_endpoint
from gateway.rpc.sockets import accepts
from gateway.security import identity
from gateway.security.directory import SERVICE_USER
from gateway.setup import addresses, adoption, layout, state, systemd
from gateway.setup.etcd import client as etcd
from gateway.setup.model import SERVERS, Cluster, Machine, Secrets, Server, Tables
from gateway.setup.settings import with_settings

TOKEN_ROLES = ("admin", "mds")
JOIN_HINT = "for a new token, run on a machine of the cluster: copygate machine token"
FOLLOW_S = 5.0
"""How often each machine reads the cluster's record."""
PATIENCE_S = 180.0
ETCD_BOOTSTRAP = Path("/run/copygate-etcd.env")


class ChangedError(BusyError):
    """Another machine has changed the cluster's record, so the plan is outdated."""


def patiently[T](attempt: Callable[[], T]) -> T:
    """Repeats an operation that fails while a daemon starts or a leader is elected."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return attempt()
        except (UnavailableError, BusyError) as error:
            if isinstance(error, ChangedError) or time.monotonic() > deadline:
                raise
        cancellation.sleep(1)


def session(*preferred: str) -> Session:
    return state.session(state.load().servers, *preferred)


def as_admin[T](operation: Callable[[Session], T]) -> T:
    with session("token", "admin") as admin:
        return patiently(lambda: operation(admin))


def in_cluster(operation: Callable[[Session], object]) -> None:
    """A machine without an administrator may retire its own chunkservers."""
    with session("token", "admin", "machine") as mds:
        patiently(lambda: operation(mds))


class Actions:
    """The actions that several plans use. Each one can be repeated."""

    def __init__(self, notice: NoticeCallback, progress: ProgressCallback | None = None) -> None:
        self.notice, self.progress = notice, progress

    def join(self, token: str, machine: Machine) -> None:
        contents = token_text.decode(token)
        if set(contents.roles) == set(TOKEN_ROLES) and not contents.user:
            target = state.IDENTITIES["token"]
            present = join.present_identity(target, replace=True)
            name = present.name if present else f"setup-{machine.name}-{secrets.token_hex(4)}"
        elif set(contents.roles) == set(MACHINE_ROLES) and not machine.replaces:
            target, name = state.IDENTITIES["machine"], machine.name
        else:
            raise InvalidArgumentError(
                f"setup cannot use a token with the roles {', '.join(contents.roles)} here",
                hint=JOIN_HINT,
            )
        try:
            with Session(identity=identity.NONE) as anonymous:
                made = join.join(anonymous, token, target=target, name=name, notice=self.notice)
        except AccessError as error:
            error.hint = JOIN_HINT
            raise
        if made.created and target == state.IDENTITIES["machine"]:
            (state.DIRECTORY / state.ENROLLED).touch()
        state.save(state.SEEDS, list(contents.addresses))

    def wait(self, _name: str) -> None:
        cancellation.sleep(2)

    def save_machine(self, machine: Machine) -> None:
        state.save(state.MACHINE, machine)

    def keep_copy(self, cluster: Cluster) -> None:
        state.save(state.CLUSTER, cluster)

    def store(self, cluster: Cluster, if_revision: int) -> None:
        def attempt() -> None:
            try:
                state.store(mds, cluster, if_revision)
            except BusyError as error:
                raise ChangedError(error.message) from error

        with session("token", "machine") as mds:
            patiently(attempt)
        self.keep_copy(cluster)

    def enrol(self, kind: str, name: str, roles: Sequence[str]) -> None:
        def attempt(admin: Session) -> None:
            try:
                Users(admin).create(name, roles=roles, output=state.IDENTITIES[kind])
            except ExistsError:  # an interrupted attempt has lost the key
                Users(admin).rotate(name, output=state.IDENTITIES[kind])

        as_admin(attempt)

    def revoke(self, name: str) -> None:
        for user in (f"admin@{name}", name):
            with contextlib.suppress(NotFoundError):
                as_admin(lambda admin: Users(admin).delete(user))  # noqa: B023

    def dismiss(self, name: str) -> None:
        """The identity is renamed first, so that no later run uses it after its deletion."""
        token, used = state.IDENTITIES["token"], state.IDENTITIES["used token"]
        if filestat.exists(token):
            token.rename(used)
        own = identity.Identity(used).name
        with session("used token") as admin, contextlib.suppress(AccessError):
            users = Users(admin)
            names = [one.name for one in patiently(users.list)]
            lost = [one for one in names if one.rpartition("-")[0] == f"setup-{name}"]
            for user in sorted({*lost, own}, key=lambda one: one == own):  # also if renamed
                users.delete(user)
        shutil.rmtree(used)

    def write(self, path: str, text: str) -> None:
        """Only the units' user can read keys and credentials, and only root can change them."""
        target = Path(path)
        is_secret = target.parent.name in ("etcd", "shared")
        target.parent.mkdir(exist_ok=True)
        if is_secret:
            os.chown(target.parent, 0, grp.getgrnam(SERVICE_USER).gr_gid)
            target.parent.chmod(0o2750)
        elif path.startswith(layout.UNITS):
            target.parent.chmod(0o755)
        former = target.stat() if filestat.exists(target) else None
        mode = former.st_mode & 0o777 if former else 0o640 if is_secret else 0o644
        identity.replace_file(target.resolve(), text.encode(), mode)
        if former:
            os.chown(target, former.st_uid, former.st_gid)
        if path.startswith(layout.UNITS):
            systemd.systemctl("daemon-reload")

    def configure(self, text: str, settings: Tables) -> None:
        """The web server shows the backups, and the state of the metadata servers that it knows."""
        self.write(layout.CONFIG, text)
        systemd.systemctl("daemon-reload")
        if layout.WEB in (applied := state.load().applied).units:
            systemd.systemctl("try-restart", "--no-block", layout.WEB)
        state.save(state.APPLIED, replace(applied, settings=settings))

    def start(self, unit: str) -> None:
        systemd.start(unit)
        self.record_start(unit)

    def record_start(self, unit: str) -> None:
        applied = state.load().applied
        if unit not in applied.units:
            state.save(state.APPLIED, replace(applied, units=(*applied.units, unit)))

    def restart(self, unit: str) -> None:
        systemd.systemctl("try-restart", unit)

    def certify(self, server: Server, authority: Secrets) -> None:
        """With all addresses, because the route to a later server is not known yet."""
        sources = (*addresses.own(), *addresses.sources(state.load().cluster))
        self.write(layout.ETCD_PEM, etcd.issue(server, authority, datetime.now(UTC), sources))

    def join_etcd(self, own: Server, cluster: Cluster) -> None:
        """The second member stays a learner: of two voters, the loss of either would stop etcd."""
        others = [one for one in cluster.servers if one != own]
        if others:
            first_start = f"ETCD_INITIAL_CLUSTER={patiently(lambda: etcd.admit(own, cluster))}\n"
        else:
            first_start = "ETCD_INITIAL_CLUSTER_STATE=new\n"
        if not filestat.exists(state.STORES["etcd"]):  # a new member needs no check
            state.VOTE.touch(0o600)
        ETCD_BOOTSTRAP.write_text(first_start)
        systemd.systemctl("enable", "--now", layout.ETCD)
        patiently(lambda: etcd.probe(own))
        if len(cluster.servers) == SERVERS:
            patiently(lambda: etcd.promote(own, others))
        ETCD_BOOTSTRAP.unlink()
        self.record_start(layout.ETCD)

    def prune_etcd(self, cluster: Cluster) -> None:
        patiently(lambda: etcd.prune(cluster, cluster.servers))

    def adopt(self) -> None:
        systemd.systemctl("disable", "--now", "copygate.service")
        adoption.move_to_etcd(self.notice)

    def found(self, machine: Machine) -> None:
        """An adopted cluster has chunkservers, so `init` leaves it open until `secure`."""
        with session("admin") as admin:
            created = patiently(
                lambda: Security(admin).init(
                    admin=f"admin@{machine.name}", name=machine.name, hosts=[machine.address]
                )
            )
        if created.allow_plain:
            as_admin(lambda admin: Security(admin).secure(force=True))

    def raise_replicas(self) -> None:
        """Before the new disks start, or they would receive the only replica of some data."""
        wanted = max(SERVERS, as_admin(Session.status).replicas)
        request = SetPoolReplicasRequest(pool="default", replicas=wanted, ahead=True)
        as_admin(lambda admin: admin.call(request))

    def pair_replicas(self) -> None:
        """As raise_replicas(), for two data machines."""
        request = SetPoolReplicasRequest(pool="default", replicas=2, min_replicas=1, ahead=True)
        as_admin(lambda admin: admin.call(request))

    def replicate(self) -> None:
        def attempt(admin: Session) -> None:
            pool = next(one for one in admin.status().pools if one.name == "default")
            if pool.zones < min(pool.replicas, SERVERS):
                raise BusyError(
                    "not all machines have started their disks",
                    hint="see `copygate status`, then run `copygate setup` again",
                )
            Pools(admin).set_replicas(
                pool.name, pool.replicas, progress=self.progress, notice=self.notice
            )

        as_admin(attempt)

    def retire(self, chunkserver: int) -> None:
        in_cluster(lambda mds: Copysets(mds).retire(chunkserver))

    def drain(self, chunkservers: Sequence[int]) -> None:
        def wait(mds: Session) -> None:
            for one in chunkservers:
                Copysets(mds).retire(one, wait=True, progress=self.progress, notice=self.notice)

        in_cluster(wait)

    def forget(self, chunkserver: int) -> None:
        in_cluster(lambda mds: Copysets(mds).forget(chunkserver))

    def await_stop(self, server: Server | None) -> None:
        """A running machine must read the record before it loses its identity."""

        def check() -> None:
            if server is not None and accepts(parse_endpoint(server.mds).grpc_beside):
                raise BusyError(f"{server.name} still runs its MDS", hint="turn that machine off")

        cancellation.sleep(2 * FOLLOW_S)
        patiently(check)

    def leave(self) -> None:
        """The data stays. This process can be the follower, which therefore stops last."""
        applied = state.load().applied
        for unit in reversed(applied.units):
            if unit != layout.FOLLOWER:
                systemd.systemctl("disable", "--now", unit)
        unset = {table: dict.fromkeys(keys) for table, keys in applied.settings.items()}
        self.write(layout.CONFIG, with_settings(Path(layout.CONFIG).read_text(), unset))
        systemd.systemctl("disable", layout.FOLLOWER)
        Path(listed.FILE).unlink(missing_ok=True)
        for path in (Path(layout.ETC, "etcd"), Path(layout.ETC, "shared")):
            shutil.rmtree(path, ignore_errors=True)
        for path in (*state.IDENTITIES.values(), state.DIRECTORY):
            shutil.rmtree(path, ignore_errors=True)
        systemd.systemctl("stop", "--no-block", layout.FOLLOWER)

    def try_backup(self, values: Mapping[str, Any]) -> None:
        """Gives an empty directory to the units' user, who must then be able to write to it."""
        target = values["target"]
        no_encryption = values.get("no_encryption", False)
        is_undecided = encryption.is_undecided(
            target, has_key="key_file" in values, no_encryption=no_encryption
        )
        if "no_encryption" in values:
            # No service of an earlier release starts with a key in its configuration that it lacks.
            require_release(installation.THIS.version, "no_encryption")
        if not target.startswith("/"):
            if not self._list_bucket(values) and is_undecided:
                raise encryption.undecided_error(target)
            return
        if not any(path.name != "lost+found" for path in Path(target).iterdir()):
            with contextlib.suppress(PermissionError):  # a share may map root to another user
                data_disk.give_to_service(Path(target).resolve())
        probe = ["test", "-w", target, "-a", "-r", target]
        user: dict[str, Any] = {"user": SERVICE_USER, "group": SERVICE_USER, "extra_groups": []}
        if subprocess.run(probe, check=False, **user).returncode:
            raise AccessError(
                f"the user {SERVICE_USER} cannot write to {target}",
                hint=f"run: chown -R {SERVICE_USER}: {target}",
            )

    def _list_bucket(self, values: Mapping[str, Any]) -> bool:
        """Whether it is a target already. Runs in a unit, with the timer's AWS settings."""
        command = ["systemd-run", "--quiet", "--wait", "--pipe", "--collect"]
        # The timer would not see an endpoint in root's ~/.aws, and would go to Amazon.
        command.append(f"--setenv=HOME={pwd.getpwnam(SERVICE_USER).pw_dir}")
        for path in (
            layout.ENVIRONMENT,
            f"{layout.ETC}/shared/backup.env",
            f"{layout.ETC}/backup.env",
        ):
            command.append(f"--property=EnvironmentFile=-{path}")
        command += [str(Path(sys.prefix, "bin/copygate")), "backup", "list", values["target"]]
        for key in ("key_file", "endpoint", "region"):
            command += [f"--{key.replace('_', '-')}={values[key]}"] if key in values else []
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )
        if done.returncode not in (0, NotFoundError.exit_code):
            raise CopygateError(
                " ".join(done.stderr.removeprefix("copygate: ").split()),
                hint=f"the AWS_ variables belong in {layout.ETC}/backup.env",
            )
        return done.returncode == 0

    def try_mail(self, values: Mapping[str, Any]) -> None:
        if missing := [key for key in smtp.REQUIRED if key not in values]:
            options = {"to": "--mail-to", "from": "--mail-from", "smtp": "--smtp"}
            raise InvalidArgumentError(f"mail also needs {options[missing[0]]}")
        with session("machine") as mds:
            mailing.mail_test(mds, *smtp.from_settings(values))

    def try_urls(self, urls: Sequence[AlertUrl]) -> None:
        require_release("0.8.0", "URLs for alerts")
        with session("machine") as mds:
            mailing.mail_test(mds, None, (), urls)


def require_release(version: str, feature: str) -> None:
    with session("machine") as mds:
        daemons = health.status(mds).daemons
    for one in daemons:
        if one.kind == "mds" and releases.is_older(one.version or "0", version):
            raise UnsupportedError(
                f"{one.host or one.name} runs a release that does not know {feature}",
                hint="upgrade all servers first",
            )
