# SPDX-License-Identifier: BSD-3-Clause
"""iSCSI exports: the MDS records them, and the gateways serve them."""

import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from gateway import cancellation
from gateway.api import (
    export_confirmation,
    export_connections,
    export_floating,
    export_guards,
    export_portals,
    export_script,
    export_state,
    gateway_portals,
)
from gateway.api.export_confirmation import Unconfirmed
from gateway.api.export_connections import ExportConnections, RefusedLogin
from gateway.api.export_script import ConnectScript
from gateway.api.export_state import ExportGateway, ExportList
from gateway.api.volumes import Volumes
from gateway.base.results import NOT_IN_JSON, OMIT_IF_NONE
from gateway.base.session import Session
from gateway.errors import CopygateError, InvalidArgumentError, NotFoundError, UnavailableError
from gateway.iscsi import control, records, rules
from gateway.iscsi.all_gateways import Choice, Omitted, parse_network
from gateway.iscsi.export_records import former_export, list_exports, put_change, remove_export
from gateway.iscsi.host import default_gateway
from gateway.iscsi.plan import Account
from gateway.proto import export_pb2 as ex
from gateway.proto.iscsi_pb2 import ExportRecord
from gateway.units import parse_size
from gateway.volumes import namespace
from gateway.volumes.names import listed, volume_path

GATEWAY_PATIENCE_S = 3.0
START_PATIENCE_S = 20.0


@dataclass(frozen=True, slots=True)
class ServedLun:
    """A logical unit of the local gateway, and why it cannot be served."""

    lun: int
    volume: str
    problem: str | None


@dataclass(frozen=True, slots=True)
class Exported:
    """The result of an export."""

    iqn: str
    volume: str
    changed: bool
    gateway: str
    state: str = "recorded"
    """Or, if the gateway runs on this machine, "serving", or "not served" for a `reason`."""
    reason: str | None = None
    portals: tuple[str, ...] = ()
    luns: tuple[ServedLun, ...] | None = field(default=None, metadata=OMIT_IF_NONE)
    lun: int | None = None
    lun_reused: bool = False
    """The given LUN has passed from another volume, which hosts may still expect there."""
    unconfirmed: tuple[Unconfirmed, ...] = ()
    detected_block_size: int | None = field(default=None, metadata=OMIT_IF_NONE)
    """The volume had no block size, and got this one from its partition table or file system."""
    gateway_running: bool = field(default=True, metadata=NOT_IN_JSON)
    """Whether the gateway runs, on any machine."""
    paths: tuple[ExportGateway, ...] | None = field(default=None, metadata=OMIT_IF_NONE)
    """With `all_gateways` or a floating address: the target's gateways, and those omitted."""
    omitted: tuple[Omitted, ...] | None = field(default=None, metadata=OMIT_IF_NONE)
    floating: str | None = field(default=None, metadata=OMIT_IF_NONE)
    chap_users: tuple[str, ...] | None = field(default=None, metadata=OMIT_IF_NONE)
    """If the call has named an account: all that the target has now."""

    @property
    def urls(self) -> list[str]:
        """The iscsi:// URLs at which the local gateway serves the volume."""
        numbers = [lun.lun for lun in self.luns or () if lun.volume == self.volume]
        return [f"iscsi://{portal}/{self.iqn}/{lun}" for lun in numbers for portal in self.portals]


@dataclass(frozen=True, slots=True)
class Unexported:
    """`iqn` is None if the volume was not exported."""

    volume: str
    iqn: str | None
    changed: bool
    unconfirmed: tuple[Unconfirmed, ...] = ()


@dataclass(frozen=True, slots=True)
class InitiatorSession:
    """A connection of an initiator."""

    iqn: str
    session: int
    connection: int
    initiator: str
    address: str
    chap_user: str | None = None
    chap_outdated: bool = False
    """Its account has been changed or removed, so its next login may be refused."""


@dataclass(frozen=True, slots=True)
class GatewaySessions:
    """The sessions of the local gateway. `not_served` names its targets that do not run."""

    gateway: str
    sessions: tuple[InitiatorSession, ...]
    not_served: tuple[str, ...]
    refused: tuple[RefusedLogin, ...]


@dataclass(frozen=True, slots=True)
class TakenOver:
    """The local gateway is now the active one."""

    volume: str
    iqn: str


@dataclass(frozen=True, slots=True)
class ExportResized:
    """The sizes in bytes, and the targets that export the volume."""

    volume: str
    size: int
    before: int
    targets: tuple[str, ...]


class Exports:
    """iSCSI exports. `run_dir` has the sockets of the local gateway, if it is not the default."""

    def __init__(self, session: Session, run_dir: Path | None = None) -> None:
        self._session = session
        self._run_dir = run_dir

    def create(
        self,
        volume: str,
        *,
        gateway: str | None = None,
        iqn: str | None = None,
        lun: int | None = None,
        portals: Sequence[str] | None = None,
        acl: Sequence[str] | None = None,
        chap: tuple[str, str] | None = None,
        mutual_chap: tuple[str, str] | None = None,
        no_chap: bool = False,
        block_size: int | None = None,
        read_only: bool | None = None,
        timeout: int | str | None = None,
        group: int | None = None,
        allow_remote: bool = False,
        anyone: bool | None = None,
        discovery_chap: bool | None = None,
        as_before: bool = False,
        only_new: bool = False,
        add_local: bool = True,
        if_revision: int | None = None,
        all_gateways: bool = False,
        network: str | None = None,
        floating: str | None = None,
        force: bool = False,
        shared: bool | None = None,
        add_chap: tuple[str, str] | None = None,
        remove_chap: Sequence[str] | None = None,
    ) -> Exported:
        """Exports a volume or snapshot, or changes its export; omitted settings keep their values.

        `chap` and `mutual_chap` are pairs of user name and secret. An empty `acl` admits any
        initiator. `discovery_chap` requires CHAP for discovery too. With `as_before`, a new export
        takes all omitted settings from the volume's last one. `only_new` raises ExistsError instead
        of changing a target, which other volumes may share. With `if_revision`, it raises
        NotFoundError unless the target exists and has that revision; see `connections`.

        `chap` becomes the target's only account. `add_chap` adds an account or changes its secret,
        and `remove_chap` names the users of accounts to remove.

        A new writable LUN admits one host at a time. `shared` admits several, which must coordinate
        their writes, as the nodes of a failover cluster do.

        Waits until the target's running gateways enforce the change; see `unconfirmed`.

        Without `gateway`, a new target gets this machine's gateway or the cluster's only one. A
        target that exists keeps its gateways, except that `portals` at new addresses add this
        machine's gateway if `add_local` is true. An ambiguous change raises InvalidArgumentError.

        `all_gateways` adds every running gateway with its address in `network`, which is by default
        that of the target's portals or of other exports. It implies `allow_remote`.

        `floating` is an unused address, as ADDRESS/BITS, which becomes the target's only portal and
        moves between the gateways in its subnet. The call then waits until one of them has it.

        Without `force`, raises BusyError for a block size that does not suit the volume's
        partitions, for another volume's former LUN, for a portal that its running gateway could not
        serve, and if a host that is logged in would lose the disk, the right to write it or its
        CHAP account.
        """
        if floating is not None and (gateway or portals or group is not None or network):
            raise InvalidArgumentError(
                "--floating cannot be combined with --gateway, --portal, --group or --network",
                hint="the target gets every gateway in the address's subnet, and no other portal",
            )
        if all_gateways and (gateway is not None or portals or group is not None):
            raise InvalidArgumentError(
                "--all-gateways cannot be combined with --gateway, --portal or --group",
                hint="choose the addresses with --network",
            )
        if network is not None and not all_gateways:
            raise InvalidArgumentError("--network requires --all-gateways")
        subnet = None if network is None else parse_network(network)
        has_accounts = bool(chap or add_chap or remove_chap)
        rules.check_chap_choice(disable=no_chap, enable=has_accounts or bool(mutual_chap))
        if block_size not in (None, *rules.BLOCK_SIZES):
            raise InvalidArgumentError(f"the block size must be 512 or 4096, not {block_size}")
        change = records.Change(
            volume=volume_path(volume),
            gateway=gateway,
            iqn=iqn,
            lun=lun,
            block_size=block_size,
            read_only=read_only,
            shared=shared,
            timeout=None if timeout is None else rules.check_timeout(str(timeout)),
            group=group,
            portals=listed(portals) if portals else None,
            acl=None if acl is None else listed(acl),
            chap=_account(chap, "--chap"),
            add_chap=_account(add_chap, "--add-chap"),
            remove_chap=listed(remove_chap or ()),
            no_chap=no_chap,
            mutual=_account(mutual_chap, "--mutual-chap"),
            anyone=anyone,
            allow_remote=allow_remote,
            discovery_chap=discovery_chap,
        )
        session = self._session
        if namespace.get(session, change.volume).is_read_only:
            if read_only is False:
                raise InvalidArgumentError(
                    "a snapshot is always read-only", hint="clone it, and export the clone"
                )
            change = replace(change, read_only=True)
        if gateway is not None:
            self._check_gateway(gateway)
        if not force:
            export_guards.check_change(session, change)
        around = self._surroundings(add_local) if gateway is None else None
        serving = self._gateways_by_target()

        def choose(record: ExportRecord) -> Choice | None:
            # The address of an earlier export may have gained gateways, or another use.
            is_resumed = record.floating and not (record.luns or portals or group is not None)
            if not (all_gateways or floating is not None or is_resumed):
                return None
            if floating is None and (subnet or not record.floating):
                return gateway_portals.of_cluster(session).choose(record, subnet)
            address = record.floating if floating is None else floating
            return export_floating.choose(session, record, address)

        done = put_change(
            session,
            change,
            as_before=as_before,
            only_new=only_new,
            around=around,
            if_revision=if_revision,
            choose_gateways=choose,
            fixed_portals=subnet is not None,
            refuse_reuse=lun is not None and not force,
            check=partial(self._check_step, force=force, replaces_accounts=chap is not None),
        )
        here = self._local("settle", revision=done.revision, iqn=done.iqn)
        result = Exported(
            done.iqn,
            change.volume,
            done.changed,
            done.gateway,
            lun=done.lun,
            lun_reused=done.lun_reused,
            detected_block_size=done.detected_block_size,
            chap_users=done.chap_users if has_accounts else None,
            unconfirmed=export_confirmation.wait(
                session, done.iqn, done.revision, serving.get(done.iqn, ())
            ),
        )
        if done.choice is not None:
            export_confirmation.wait(session, done.iqn, done.revision, done.choice.portals)
            result = replace(result, omitted=done.choice.omitted)
        if done.floating:
            paths = export_floating.await_holder(session, change.volume, done)
            result = replace(result, paths=paths, floating=done.floating)
            # The holder may just be opening the volume for its hosts.
            here = self._local("settle", revision=done.revision, iqn=done.iqn)
        elif done.choice is not None:
            result = replace(result, paths=self._settled_paths(change.volume))
        targets = here["targets"] if here is not None and here["gateway"] == done.gateway else []
        target = next((target for target in targets if target["iqn"] == done.iqn), None)
        if target is None:
            return replace(result, gateway_running=done.gateway in self.gateways())
        problem = next((u["problem"] for u in target["luns"] if u["volume"] == change.volume), None)
        return replace(
            result,
            state="serving" if target["serving"] and not problem else "not served",
            reason=problem if target["serving"] else target["reason"],
            portals=tuple(target["portals"]),
            luns=tuple(ServedLun(u["lun"], u["volume"], u["problem"]) for u in target["luns"]),
        )

    def delete(
        self,
        volume: str,
        *,
        gateway: str | None = None,
        if_id: int | None = None,
        if_revision: int | None = None,
        force: bool = False,
    ) -> Unexported:
        """Removes a volume's export, or one gateway of it. Succeeds if there is no export.

        Without `force`, raises BusyError if a host that is logged in would lose the volume.

        Waits until the running gateways have ended the volume's writes; see `unconfirmed`. With
        `if_id`, raises NotFoundError if the name has passed to a volume with another ID, and with
        `if_revision` if the target has another revision.
        """
        path = volume_path(volume)
        if not force:
            export_guards.check_removal(self._session, path, gateway)
        serving = self._gateways_by_target()
        iqn, revision = remove_export(self._session, path, gateway, if_id, if_revision)
        if iqn is None:
            # An earlier call may have ended before its gateways confirmed.
            former = former_export(self._session, path, as_before=True)
            names = [one.gateway for one in former.gateways] if former else []
            unconfirmed = export_confirmation.wait(
                self._session, former.iqn if former else "", revision, names, repeated=True
            )
            return Unexported(path, None, changed=False, unconfirmed=unconfirmed)
        self._local("settle", revision=revision, iqn=iqn)
        unconfirmed = export_confirmation.wait(self._session, iqn, revision, serving.get(iqn, ()))
        return Unexported(path, iqn, changed=True, unconfirmed=unconfirmed)

    def _check_step(
        self, old: ExportRecord, new: ExportRecord, *, force: bool, replaces_accounts: bool
    ) -> None:
        session = self._session
        export_floating.check_change(session, old, new)
        export_guards.check_releases(session, old, new, force=force)
        if not force:
            export_guards.check_accounts(session, old, new, whole=replaces_accounts)
            export_portals.check_change(session, old, new)

    def _settled_paths(self, volume: str) -> tuple[ExportGateway, ...]:
        """A gateway confirms a change before it has opened a new target's LUNs and portals."""
        deadline = time.monotonic() + START_PATIENCE_S
        while True:
            paths = self.connections(volume).export.gateways
            is_settled = not any(one.reason in ("starting", "changing") for one in paths)
            if is_settled or time.monotonic() > deadline:
                return paths
            cancellation.sleep(0.2)

    def _gateways_by_target(self) -> dict[str, set[str]]:
        found = (entry.record for entry in list_exports(self._session)[1])
        return {record.iqn: {one.gateway for one in record.gateways} for record in found}

    def list(self) -> ExportList:
        """All exports of this owner, with the state of each gateway."""
        here = self._local("status")
        session = self._session
        reply = session.call(ex.ListExportsRequest())
        entries, reports = reply.exports, reply.gateways
        exports = tuple(export_state.describe(session, entries, here, reports))
        if here is None:
            running = any(map(export_state.is_running, reports))
            return ExportList(None, exports, others_running=running)
        return ExportList(here["gateway"], exports, here["mds"]["problem"])

    def sessions(self) -> GatewaySessions:
        """The sessions of the local gateway. Raises UnavailableError if none runs."""
        here = self._ask("status")
        targets = here["targets"]
        return GatewaySessions(
            here["gateway"],
            tuple(
                InitiatorSession(t["iqn"], **c, **t.get("accounts", {}).get(str(c["session"]), {}))
                for t in targets
                for c in t["sessions"] or []
            ),
            tuple(t["iqn"] for t in targets if t["sessions"] is None),
            tuple(RefusedLogin(t["iqn"], **login) for t in targets for login in t["refused"]),
        )

    def connections(self, volume: str) -> ExportConnections:
        """The sessions of the volume's target on all gateways, and the volume's reservations.

        Gateways report their sessions every 5 s. Raises NotFoundError if there is no export.
        """
        return export_connections.describe(self._session, volume_path(volume))

    def gateways(self) -> tuple[str, ...]:
        """The names of the running gateways, sorted."""
        reports = self._session.run(lambda mds: mds.list_gateways())
        return tuple(sorted(r.gateway for r in reports if export_state.is_running(r)))

    def take_over(self, volume: str) -> TakenOver:
        """Takes a volume over for the local gateway, from another gateway or an NBD client."""
        path = volume_path(volume)
        answer = self._ask("take", volume=path)
        if answer["iqn"] is None:
            raise NotFoundError(
                "the local gateway does not serve the volume",
                context={"volume": path},
                hint="run `copygate iscsi list` to see the exports",
            )
        if answer["reason"]:
            raise CopygateError(
                f"the volume was not taken over: {answer['reason']}", context={"volume": path}
            )
        return TakenOver(path, answer["iqn"])

    def resize(self, volume: str, size: int | str) -> ExportResized:
        """Extends a volume. Initiators are notified within a few seconds."""
        path, session = volume_path(volume), self._session
        wanted = parse_size(size) if isinstance(size, str) else size
        before = namespace.get(session, volume).size
        if wanted != before:
            Volumes(session).resize(volume, wanted)
        found = [entry.record for entry in list_exports(session)[1]]
        targets = tuple(r.iqn for r in found if any(lun.volume == path for lun in r.luns))
        return ExportResized(path, wanted, before, targets)

    def connect_script(
        self,
        volume: str,
        system: str,
        *,
        addresses: Sequence[str] = (),
        chap_user: str | None = None,
    ) -> ConnectScript:
        """A script that connects a "windows" or "linux" initiator to the volume's export.

        `chap_user` is required if the target has several accounts.
        """
        path = volume_path(volume)
        return export_script.generate(self._session, path, system, listed(addresses), chap_user)

    def _ask(self, request: str, **fields: object) -> dict[str, Any]:
        return control.ask(control.folder_to_ask(self._run_dir), ask=request, **fields)

    def _local(self, request: str, **fields: object) -> dict[str, Any] | None:
        """The local gateway's response, or None if no gateway runs."""
        try:
            return self._ask(request, **fields)
        except UnavailableError:
            return None

    def _surroundings(self, add_local: bool) -> records.Surroundings:
        """This machine counts as a gateway if the cluster knows it as one, or knows none yet."""
        here = self._local("status")
        own = default_gateway() if here is None else str(here["gateway"])
        known = self._known_gateways(None if here is None else own)
        if not known or own in known:
            return records.Surroundings(own, add_local=add_local)
        return records.Surroundings(others=self.gateways() or tuple(known))

    def _known_gateways(self, awaited: str | None) -> set[str]:
        """Those that have reported or have exports. Waits for `awaited`, which may be starting."""
        deadline = time.monotonic() + GATEWAY_PATIENCE_S
        while True:
            reply = self._session.call(ex.ListExportsRequest())
            known = {report.gateway for report in reply.gateways}
            known |= {g.gateway for entry in reply.exports for g in entry.record.gateways}
            if not known or awaited is None or awaited in known or time.monotonic() > deadline:
                return known
            time.sleep(0.2)

    def _check_gateway(self, gateway: str) -> None:
        """Refuses an unknown name if other gateways are known."""
        if rules.check_gateway(gateway) == default_gateway():
            return
        known = self._known_gateways(gateway)
        if known and gateway not in known:
            raise NotFoundError(
                f"unknown gateway {gateway}; known gateways: {', '.join(sorted(known))}",
                hint=f"first run `copygate iscsi serve --gateway {gateway}` on its machine",
            )


def _account(pair: tuple[str, str] | None, option: str) -> Account | None:
    if pair is None:
        return None
    if isinstance(pair, str) or len(pair) != 2:
        raise InvalidArgumentError(f"{option} needs a pair of user name and secret")
    user, secret = pair
    rules.check_secret(secret.encode(), option)
    return Account(rules.check_user(user, option), secret)
