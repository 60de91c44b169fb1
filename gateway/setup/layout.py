# SPDX-License-Identifier: BSD-3-Clause
"""The settings, files and units that a machine needs for its place in the cluster. Pure."""

import hmac
from pathlib import Path
from typing import Any

from gateway import config
from gateway.api.system_files import unit as with_command
from gateway.client import listed
from gateway.network import files as network
from gateway.rpc.endpoint import written
from gateway.rpc.resolve import family_of
from gateway.security.identity import PEM_FILE, SYSTEM_DIRECTORY, VARIABLE
from gateway.setup.model import (
    DATA,
    FS_PORT,
    SERVER_PORTS,
    WEB_PORT,
    Cluster,
    Disk,
    Facts,
    Machine,
    Server,
    checked_path,
)
from gateway.setup.settings import with_variables

ETC, UNITS = "/etc/copygate", "/etc/systemd/system"
CONFIG, ENVIRONMENT = f"{ETC}/copygate.toml", f"{ETC}/environment"
ETCD_CA, ETCD_PEM = f"{ETC}/etcd/ca.pem", f"{ETC}/etcd/member.pem"
DROP_IN = "50-setup.conf"
GIVEN_UP = 77
"""The exit status of `setup check-server`."""
UP_GATEWAY = f"{DATA}/gateway-name"
S3_ENV, ALERT_URLS = "backup.env", "alert-urls"
SHARED = {
    ("backup", "key_file"): "backup.key",
    ("report", "smtp_password_file"): "smtp-password",
    ("report", "smtp_ca"): "smtp-ca.pem",
    ("report", "alert_url_file"): ALERT_URLS,
}
"""The keys that name a file, and the name of its copy in /etc/copygate/shared on each server."""
NOT_SHARED = {"metrics_file", "state_dir", *(key for _, key in SHARED)}
TIMERS = {"backup": "copygate-backup.timer", "report": "copygate-report.timer"}
SHARE_TIMER = "copygate-backup-share.timer"
ETCD, MDS, FS = "copygate-etcd.service", "copygate-mds.service", "copygate-fs.service"
WEB, FOLLOWER = "copygate-web.service", "copygate-setup.service"
ISCSI = "copygate-iscsi.service"
NETWORK, NETWORK_SETTINGS = "copygate-network.service", str(network.SETTINGS)
GATEWAYS = ("copygate-nbd.service", ISCSI, WEB)
_ETCD_KEYS = ("etcd", "etcd_ca", "etcd_cert", "etcd_key", "etcd_user", "etcd_password_file")
_DISK_KEYS = ("wal_size", "backlog", "chunk_cache", "scrub_rate")
_WEB_KEYS = ("listen", "url", "tls_cert", "tls_key", "behind_proxy")
_HEADER = "# Written by `copygate setup`, which replaces any changes.\n"


def settings(machine: Machine, cluster: Cluster, facts: Facts) -> dict[str, dict[str, Any]]:
    """The keys of copygate.toml that setup maintains."""
    addresses = [one.mds for one in cluster.metadata_servers]
    tables: dict[str, dict[str, Any]] = {"client": {"mds": addresses}}
    if (server := cluster.server(machine)) is None:
        return tables
    etcd = {key: value for key in _ETCD_KEYS if (value := facts.config.get("mds", {}).get(key))}
    if cluster.has_own_etcd:
        urls = [one.etcd_url for one in cluster.servers]
        etcd = {"etcd": urls, "etcd_ca": ETCD_CA, "etcd_cert": ETCD_PEM, "etcd_key": ETCD_PEM}
    tables["mds"] = {"listen": server.mds, **etcd}
    tables["fs"] = {"listen": written(server.address, FS_PORT), **etcd}
    if "etcd" in facts.config.get("fs", {}) and "etcd" not in facts.applied.settings.get("fs", {}):
        # The user has given it an etcd of its own.
        tables["fs"] = {"listen": tables["fs"]["listen"]}
    if not server.is_witness and (web := _web(server, cluster, facts)):
        tables["web"] = web
    for table in TIMERS.keys() & cluster.secrets.settings.keys():
        values = cluster.secrets.settings[table]
        tables[table] = {key: value for key, value in values.items() if key not in NOT_SHARED}
    for (table, key), name in SHARED.items():
        if name in cluster.secrets.files:
            tables[table][key] = f"{ETC}/shared/{name}"
    if machine.adopts:
        up = facts.config.get("up", {})
        tables["chunkserver"] = {key: up[key] for key in _DISK_KEYS if key in up}
        for table in ("nbd", "iscsi"):
            tables[table] = {"timeout": up["timeout"]} if "timeout" in up else {}
        if name := facts.files.get(UP_GATEWAY, "").strip():
            tables["iscsi"]["gateway"] = name  # the exports name it
    config.check(tables, "the cluster's record")
    return tables


def _web(server: Server, cluster: Cluster, facts: Facts) -> dict[str, Any]:
    """HTTPS at the server's address, unless the user has said where the page is."""
    own = {
        "listen": written(server.address, WEB_PORT),
        "tls_cert": f"{SYSTEM_DIRECTORY}/{PEM_FILE}",
    }
    given = facts.config.get("web", {})
    if applied := facts.applied.settings.get("web"):
        return own if given.get("listen") == applied["listen"] else dict(applied)
    is_untouched = all(given.get(key) in (None, own.get(key)) for key in _WEB_KEYS)
    return own if cluster.serves_web and is_untouched else {}


def files(machine: Machine, cluster: Cluster, facts: Facts) -> dict[str, str]:
    """The content of the other files, by path."""
    identity = {VARIABLE: str(SYSTEM_DIRECTORY)}
    wanted = {ENVIRONMENT: with_variables(facts.files.get(ENVIRONMENT, ""), identity)}
    wanted[listed.FILE] = ",".join(one.mds for one in cluster.metadata_servers) + "\n"
    for disk in machine.disks:
        if disk.unit not in facts.applied.units:
            wanted |= _of_disk(machine, disk, facts)
    if (server := cluster.server(machine)) is not None:
        wanted |= _of_jobs(server, cluster, facts.command)
        if cluster.has_own_etcd:
            wanted[ETCD_CA] = cluster.secrets.etcd_certificate
            wanted[f"{ETC}/etcd/member.env"] = _etcd_variables(server)
            wanted[_drop_in(MDS)] = _start_condition(facts.command)
    if machine.second_address:
        wanted[NETWORK_SETTINGS] = _network(machine, cluster).encode()
    return wanted


def _network(machine: Machine, cluster: Cluster) -> network.Settings:
    """The probes' key derives from one that all servers have, and is replaced with it."""
    peers = tuple(
        network.End(one.address, one.second_address)
        for one in cluster.servers
        if one.uid != machine.uid
        and one.second_address
        and family_of(one.address) == family_of(machine.address)
    )
    ports = (*SERVER_PORTS, *(disk.port for disk in machine.disks))
    key = hmac.digest(cluster.secrets.etcd_key.encode(), b"second network", "sha256").hex()
    return network.Settings(network.End(machine.address, machine.second_address), peers, ports, key)


def _start_condition(command: str) -> str:
    """A server that was given up while it was off must not serve. An error stops no MDS."""
    check = with_command("/opt/copygate/bin/copygate setup check-server", Path(command))
    shell = f"""/bin/sh -c '"$$@"; [ $$? != {GIVEN_UP} ]' -"""
    return f"{_HEADER}[Service]\nExecCondition=+{shell} {check}\n"


def _drop_in(unit: str) -> str:
    return f"{UNITS}/{unit}.d/{DROP_IN}"


def paths_of(disk: Disk) -> tuple[str, str]:
    """The environment file and the drop-in of its unit."""
    return f"{ETC}/chunkserver-disk{disk.number}.env", _drop_in(disk.unit)


def _of_disk(machine: Machine, disk: Disk, facts: Facts) -> dict[str, str]:
    path, drop_in = paths_of(disk)
    variables = {
        "DATA": disk.data,
        "COPYGATE_CHUNKSERVER_LISTEN": written(machine.address, disk.port),
        "COPYGATE_CHUNKSERVER_SERVER": machine.name,
    }
    return {
        path: with_variables(facts.files.get(path, ""), variables),
        drop_in: f"{_HEADER}[Service]\nReadWritePaths=-{disk.data}\n",
    }


def _etcd_variables(server: Server) -> str:
    """The state "existing" keeps a member that has lost its data from founding an empty etcd."""
    variables = {
        "NAME": server.member,
        "LISTEN_CLIENT_URLS": server.etcd_url,
        "ADVERTISE_CLIENT_URLS": server.etcd_url,
        "LISTEN_PEER_URLS": server.peer_url,
        "INITIAL_ADVERTISE_PEER_URLS": server.peer_url,
        "INITIAL_CLUSTER": f"{server.member}={server.peer_url}",
        "INITIAL_CLUSTER_STATE": "existing",
    }
    return _HEADER + "".join(f"ETCD_{name}={value}\n" for name, value in variables.items())


def _of_jobs(server: Server, cluster: Cluster, command: str) -> dict[str, str]:
    """Every server has the timers. `setup duty` lets one of them run the job."""
    shared = cluster.secrets
    names = {S3_ENV, *SHARED.values()} & shared.files.keys()
    wanted = {f"{ETC}/shared/{name}": shared.files[name] for name in sorted(names)}
    servers = ",".join(one.address for one in sorted(cluster.servers, key=lambda s: s.is_witness))
    duty = with_command(
        f"/opt/copygate/bin/copygate setup duty {server.address} {servers}", Path(command)
    )
    if "report" in shared.settings:
        lines = f"ExecCondition={duty} --mail\nExecStartPost=-{duty} --mail\n"
        wanted[_drop_in("copygate-report.service")] = f"{_HEADER}[Service]\n{lines}"
    if "backup" in shared.settings:
        access, check = f"{_HEADER}[Service]\nEnvironmentFile=-{ETC}/shared/{S3_ENV}\n", ""
        share = _HEADER
        if (target := shared.settings["backup"]["target"]).startswith("/"):
            access += f"ReadWritePaths=-{checked_path(target)}\n"
            test = f'[ "$$(findmnt -N 1 -no TARGET -T {target})" != / ]'  # not the sandbox's mounts
            refusal = f'echo "no share is mounted at {target}"; exit 1'
            check = f"ExecStartPre=+/bin/sh -c '{test} || {{ {refusal}; }}'\n"
            share = f"{access}{check}ExecStartPre=/usr/bin/test -w {target} -a -r {target}\n"
        wanted[_drop_in("copygate-backup-share.service")] = share
        wanted[_drop_in(WEB)] = access
        timed = f"{access}ExecCondition={duty}\n{check}[Unit]\nAfter=remote-fs.target\n"
        wanted[_drop_in("copygate-backup.service")] = timed
    return wanted
