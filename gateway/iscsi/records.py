# SPDX-License-Identifier: BSD-3-Clause
"""Records of exports: how `export` and `unexport` change one, and what a gateway makes of it. Pure.

A change is declarative: what is given is so afterwards, what is not given stays as it is, and the
same change again changes nothing.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from gateway.errors import ConfigError, ExistsError, InvalidArgumentError, NotFoundError
from gateway.iscsi import accounts, floating, rules
from gateway.iscsi.plan import GUARD, Account, Lun, Wanted
from gateway.proto.iscsi_pb2 import ExportLun, ExportRecord, GatewayPortals

DEFAULT_ADDRESS = "127.0.0.1"
PORTALS_MAX = 8
ACL_MAX = 256
# What separates tgtd's parameters and the module's options.
SEPARATORS = ",;|"


@dataclass(frozen=True)
class Change:
    """What `export` was told. None: not given."""

    volume: str
    gateway: str | None = None
    iqn: str | None = None
    lun: int | None = None
    block_size: int | None = None
    read_only: bool | None = None
    shared: bool | None = None
    timeout: str | None = None
    group: int | None = None
    portals: tuple[str, ...] | None = None
    acl: tuple[str, ...] | None = None
    chap: Account | None = None
    """It becomes the only account."""
    add_chap: Account | None = None
    remove_chap: tuple[str, ...] = ()
    no_chap: bool = False
    mutual: Account | None = None
    anyone: bool | None = None
    allow_remote: bool = False
    discovery_chap: bool | None = None


@dataclass(frozen=True)
class Surroundings:
    """The gateways that a change without a gateway's name can mean."""

    local: str | None = None
    """The gateway of the caller's machine."""
    others: tuple[str, ...] = ()
    add_local: bool = True
    """Whether new portals add the local gateway to a target."""


def check_volume(path: str) -> str:
    """Checks that a volume's path can be handed to tgtd."""
    if any(separator in path for separator in SEPARATORS):
        raise InvalidArgumentError(
            "a volume with ',', ';' or '|' in its name cannot be exported over iSCSI",
            context={"volume": path},
            hint="rename it with `copygate volume rename`; tgtd treats these as separators",
        )
    return path


def find(records: Iterable[ExportRecord], volume: str) -> ExportRecord | None:
    """The export of a volume."""
    for record in records:
        if any(lun.volume == volume for lun in record.luns):
            return record
    return None


def choose(records: Iterable[ExportRecord], change: Change) -> ExportRecord:
    """The record to change: the volume's, else the named one, else a new one."""
    records = list(records)
    has_it = find(records, change.volume)
    if has_it is not None and change.iqn is not None and change.iqn.lower() != has_it.iqn:
        raise ExistsError(
            "the volume is already exported by another target",
            context={"volume": change.volume, "target": has_it.iqn},
            hint="unexport it first; two targets would fence each other",
        )
    if has_it is not None:
        return has_it
    by_name = {record.iqn: record for record in records}
    iqn = rules.check_target_name(change.iqn or rules.free_target_name(change.volume, by_name))
    return by_name.get(iqn, ExportRecord(iqn=iqn))


def check_rejoin(former: ExportRecord, present: ExportRecord) -> None:
    """Refuses to return a volume unasked to a target that now admits other hosts than it did."""
    before, now = ((one.acl, accounts.of(one).keys(), one.anyone) for one in (former, present))
    if before != now:
        raise ExistsError(
            "the volume's earlier target now has other access settings",
            context={"target": present.iqn, "volumes": ", ".join(u.volume for u in present.luns)},
            hint="name this target or another one with --iqn",
        )


def choose_gateway(record: ExportRecord, change: Change, around: Surroundings) -> str | None:
    """The gateway whose entry a change sets; None if it leaves all gateways as they are.

    A target that exists gains a gateway only by name, or by new portals given on its machine.
    """
    if change.gateway is not None:
        return change.gateway
    names, local = [entry.gateway for entry in record.gateways], around.local
    if not names:
        candidates = [local] if local else list(around.others)
    elif change.portals is None and change.group is None:
        return None
    else:
        addresses = rules.machine_addresses(change.portals or ())
        owners = [
            g.gateway for g in record.gateways if addresses & rules.machine_addresses(g.portals)
        ]
        candidates = owners or names
        is_added = bool(local and change.portals and not owners and local not in names)
        if local in candidates or (is_added and around.add_local):
            return local
        if local and is_added:
            candidates = [*names, local]
    if len(candidates) != 1:
        raise InvalidArgumentError(
            f"the change can apply to several gateways: {', '.join(sorted(candidates))}",
            hint="name one with --gateway",
        )
    return candidates[0]


def resumed(change: Change, former: ExportRecord) -> Change:
    """The change, with the settings of the volume's former LUN for those that it omits."""
    lun = former.luns[0]
    omitted = {
        name: getattr(lun, name)
        for name in ("block_size", "read_only", "timeout")
        if getattr(change, name) is None and lun.HasField(name)
    }
    if change.shared is None and former.iqn:
        omitted["shared"] = not lun.exclusive
    return replace(change, iqn=change.iqn or former.iqn or None, **omitted)


def changed(record: ExportRecord, change: Change, others: Sequence[ExportRecord]) -> ExportRecord:
    """The record after `export`. `others` are the other targets' records: for free portals.

    A change without a gateway leaves the gateways as they are; see `choose_gateway`.

    Raises InvalidArgumentError and ExistsError for what cannot be, and ConfigError for what would
    let strangers in.
    """
    new = ExportRecord()
    new.CopyFrom(record)
    _set_lun(new, change)
    if change.gateway is not None:
        _set_gateway(new, change.gateway, change, others)
    _set_access(new, change)
    _set_discovery(new, change)
    remote = _remote_portal(new, change.gateway) if change.gateway else None
    if remote and not change.allow_remote and not _remote_portal(record, change.gateway):
        raise ConfigError(
            f"portal {remote} can be reached from other machines",
            hint="use 127.0.0.1, or --allow-remote on a dedicated storage network; iSCSI "
            "is not encrypted",
        )
    check_access(new)
    return new


def _set_lun(record: ExportRecord, change: Change) -> None:
    check_volume(change.volume)
    if change.lun is not None and not rules.LUN_MIN <= change.lun <= rules.LUN_MAX:
        raise InvalidArgumentError(
            f"--lun {change.lun} is out of range",
            hint=f"use a number from {rules.LUN_MIN} to {rules.LUN_MAX}",
        )
    mine = next((lun for lun in record.luns if lun.volume == change.volume), None)
    taken = {lun.lun: lun.volume for lun in record.luns if lun is not mine}
    number = change.lun
    if number is None:  # the MDS replaces a new number if another volume has had it
        free = (n for n in range(rules.LUN_FIRST, rules.LUN_MAX + 1) if n not in taken)
        number = mine.lun if mine is not None else next(free, None)
    if number is None:
        raise InvalidArgumentError(
            "the target has no free LUN",
            context={"target": record.iqn},
            hint="choose another target with --iqn",
        )
    if number in taken:
        raise ExistsError(
            f"LUN {number} of the target is used by another volume",
            context={"target": record.iqn, "volume": taken[number]},
            hint="choose another LUN with --lun, or another target with --iqn",
        )
    if mine is None:
        mine = record.luns.add(lun=number, volume=change.volume, exclusive=True)
    mine.lun = number
    if change.block_size is not None:
        mine.block_size = change.block_size
    if change.read_only is not None:
        mine.read_only = change.read_only
    if change.shared is not None and change.shared == mine.exclusive:
        mine.exclusive = not change.shared
    if change.timeout is not None:
        mine.timeout = change.timeout
    _sort(record)


def _sort(record: ExportRecord) -> None:
    luns = sorted(record.luns, key=lambda lun: lun.lun)
    del record.luns[:]
    record.luns.extend(luns)


def _set_gateway(
    record: ExportRecord, name: str, change: Change, others: Sequence[ExportRecord]
) -> None:
    rules.check_gateway(name)
    floating.check_fixed(record, change.portals or (), others)
    mine = next((g for g in record.gateways if g.gateway == name), None)
    groups = {g.group: g.gateway for g in record.gateways if g is not mine}
    group = change.group
    if group is None:
        group = mine.group if mine else next(n for n in range(1, 65536) if n not in groups)
    if not rules.GROUP_MIN <= group <= rules.GROUP_MAX:
        raise InvalidArgumentError(
            f"--group {group} is out of range",
            hint=f"use a number from {rules.GROUP_MIN} to {rules.GROUP_MAX}",
        )
    if group in groups:
        raise ExistsError(
            f"group {group} is used by another gateway",
            context={"gateway": groups[group]},
            hint="choose another group with --group; each gateway of a target needs its own",
        )
    if change.portals is not None:
        portals = tuple(dict.fromkeys(rules.check_portal(portal) for portal in change.portals))
    elif mine is not None and mine.portals:
        portals = tuple(mine.portals)
    else:
        portals = (free_portal(others, name),)
    if len(portals) > PORTALS_MAX:
        raise InvalidArgumentError(f"a target has at most {PORTALS_MAX} portals on a gateway")
    if mine is None:
        mine = record.gateways.add(gateway=name, group=group)
    mine.group = group
    mine.portals[:] = portals


def free_portal(
    records: Iterable[ExportRecord],
    gateway: str,
    address: str = DEFAULT_ADDRESS,
    first_port: int = rules.DEFAULT_PORT,
) -> str:
    """The first portal at the address that no target uses on the gateway."""
    bound = {p for r in records for g in r.gateways if g.gateway == gateway for p in g.portals}
    for port in range(first_port, 65536):
        portal = rules.format_portal(address, port)
        if not any(rules.overlap(portal, other) for other in bound):
            return portal
    raise InvalidArgumentError("no free port is left", hint="specify a portal with --portal")


def _set_access(record: ExportRecord, change: Change) -> None:
    if change.acl is not None:
        names = sorted({rules.check_initiator_name(name) for name in change.acl})
        if len(names) > ACL_MAX:
            raise InvalidArgumentError(f"an ACL has at most {ACL_MAX} initiators")
        record.acl[:] = names
    if change.no_chap:
        record.ClearField("mutual_user")
        record.ClearField("mutual_secret")
    secrets = _changed_accounts(record, change)
    accounts.store(record, secrets)
    if change.mutual is not None:
        if not record.chap_user:
            raise InvalidArgumentError(
                "--mutual-chap requires --chap: a target authenticates itself only to "
                "authenticated initiators"
            )
        record.mutual_user = rules.check_user(change.mutual.user, "--mutual-chap")
        record.mutual_secret = rules.check_secret(change.mutual.secret.encode(), "--mutual-chap")
    if GUARD in (*secrets, record.mutual_user):
        raise InvalidArgumentError(
            f"the CHAP user name {GUARD} is reserved", hint="choose another name"
        )
    if record.mutual_user:
        if record.mutual_secret in secrets.values():
            raise InvalidArgumentError(
                "the CHAP and mutual CHAP secrets are the same",
                hint="use two different secrets to prevent reflection attacks",
            )
        if record.mutual_user in secrets:
            raise InvalidArgumentError(
                "the CHAP and mutual CHAP user names are the same",
                hint="use two different names; tgtd stores one secret per name",
            )
    if change.anyone is not None:
        record.anyone = change.anyone


def _changed_accounts(record: ExportRecord, change: Change) -> dict[str, bytes]:
    secrets = {} if change.no_chap or change.chap else accounts.of(record)
    for account, option in ((change.chap, "--chap"), (change.add_chap, "--add-chap")):
        if account is not None:
            if account.user in change.remove_chap:
                raise InvalidArgumentError(f"{option} and --remove-chap name the same account")
            secret = rules.check_secret(account.secret.encode(), option)
            secrets[rules.check_user(account.user, option)] = secret
    secrets = {user: secret for user, secret in secrets.items() if user not in change.remove_chap}
    if change.remove_chap and not secrets:
        raise InvalidArgumentError(
            "--remove-chap would leave the target without a CHAP account",
            hint="add another one first with --add-chap, or disable CHAP with --no-chap",
        )
    if len(secrets) > accounts.ACCOUNTS_MAX:
        raise InvalidArgumentError(f"a target has at most {accounts.ACCOUNTS_MAX} CHAP accounts")
    return secrets


def _set_discovery(record: ExportRecord, change: Change) -> None:
    if change.discovery_chap and not record.chap_user:
        raise InvalidArgumentError(
            "--discovery-chap requires --chap",
            hint="add --chap and --chap-secret-file; discovery uses the same name and secret",
        )
    if change.discovery_chap:
        record.discovery_chap = True
    elif change.discovery_chap is not None or not record.chap_user:
        record.ClearField("discovery_chap")


def _remote_portal(record: ExportRecord, gateway: str | None = None) -> str | None:
    """One that other machines reach, of this gateway or of any."""
    portals = (p for g in record.gateways if gateway in (None, g.gateway) for p in g.portals)
    return next((portal for portal in portals if not rules.is_local_portal(portal)), None)


def check_access(record: ExportRecord) -> None:
    """Refuses (ConfigError) a target that other machines reach and that nothing protects."""
    remote = _remote_portal(record)
    if remote and not (record.acl or record.chap_user or record.anyone):
        raise ConfigError(
            f"portal {remote} can be reached from other machines and has no access control",
            hint="use --chap or --acl, or --anyone to give every host on that network full access",
        )


def without(record: ExportRecord, volume: str, gateway: str | None) -> ExportRecord | None:
    """The record after `unexport`: without the volume, or without the gateway alone; None when
    nothing is left. The last gateway stays for the other volumes."""
    new = ExportRecord()
    new.CopyFrom(record)
    if gateway is not None:
        kept = [g for g in record.gateways if g.gateway != gateway]
        if len(kept) == len(record.gateways):
            raise NotFoundError(
                "that gateway does not serve the target",
                context={"gateway": gateway, "target": record.iqn},
            )
        if kept:
            del new.gateways[:]
            new.gateways.extend(kept)
            return new
    luns = [lun for lun in record.luns if lun.volume != volume]
    del new.luns[:]
    new.luns.extend(luns)
    return new if luns else None


@dataclass(frozen=True)
class Access:
    """How a gateway's modules reach the store."""

    gateway: str
    mds: str
    owner: str
    password_file: str | None = None
    timeout: str | None = None
    """Of exports that have none themselves: seconds or "forever"; None: the module's, 25."""
    identity: str | None = None
    """An identity directory or "none". None: the module's default."""


def wanted(record: ExportRecord, access: Access) -> Wanted | None:
    """What a gateway serves of a record; None if nothing.

    Raises a CopygateError for a record that is not safe or not possible.
    """
    mine = next((g for g in record.gateways if g.gateway == access.gateway), None)
    if mine is None or not mine.portals:
        return None
    check_access(record)
    rules.check_target_name(record.iqn)
    several = len(record.gateways) > 1 or record.floating
    luns = frozenset(
        Lun(
            number=lun.lun,
            volume=check_volume(lun.volume),
            options=_options(lun, mine, access) + (";floating=yes" if record.floating else ""),
            # Of several gateways one has the volume, and a restart of another does not take it.
            at_open="standby=yes" if several else "",
            uuid=lun.uuid.hex(),
        )
        for lun in record.luns
    )
    if not luns:
        return None
    return Wanted(
        iqn=record.iqn,
        luns=luns,
        acl=frozenset(rules.check_initiator_name(name) for name in record.acl),
        accounts=frozenset(_account(*one) for one in accounts.of(record).items()),
        mutual=_account(record.mutual_user, record.mutual_secret) if record.mutual_user else None,
        portals=frozenset(rules.check_portal(portal) for portal in mine.portals),
        discovery_chap=record.discovery_chap,
        floating=floating.ip_of(record),
        any_user=record.anyone,
    )


def _account(user: str, secret: bytes) -> Account:
    rules.check_user(user, "CHAP")
    return Account(user, rules.check_secret(secret, "CHAP").decode())


def _options(lun: ExportLun, mine: GatewayPortals, access: Access) -> str:
    options = {
        "mds": access.mds.replace(",", "|"),
        "owner": access.owner,
        "gateway": access.gateway,
        "group": str(mine.group),
    }
    if access.password_file and access.owner == "root":
        options["password-file"] = access.password_file
    if access.identity:
        options["identity"] = access.identity
    if lun.block_size and lun.block_size != 512:
        options["block"] = str(lun.block_size)
    if lun.read_only:
        options["read-only"] = "yes"
    elif not lun.exclusive:
        options["shared"] = "yes"
    if timeout := lun.timeout or access.timeout:
        options["timeout"] = timeout
    return ";".join(f"{key}={value}" for key, value in options.items())
