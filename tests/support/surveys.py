# SPDX-License-Identifier: BSD-3-Clause
"""A cluster's state without a cluster: five machines, the first three of them servers.

Machine N has chunkservers N1 and N2, at /mnt/d1 and /mnt/d2. It exports /vol if N is 1 or 2.
"""

from dataclasses import replace

from gateway.proto.export_pb2 import GatewayReport
from gateway.proto.iscsi_pb2 import ExportRecord

from gateway.health import health
from gateway.health.status import Daemon
from gateway.health.switch_off import Survey
from gateway.proto import cluster_pb2 as cl

IQN = "iqn.2026-11.test:vol"
PLACEMENT = ((11, 21, 31), (12, 22, 41), (32, 42, 51))


def copyset(*ids, down=(), lagging=(), learner=None):
    found = cl.CopysetStatus(logical_pool_id=1, copyset_id=ids[0])
    for one in ids:
        member = found.members.add(chunkserver_id=one, zone=f"node{one // 10}")
        member.online, member.lagging = one not in down, one in lagging
        member.learner = one == learner
    return found


def gateway(number, hosts=1, state="standby"):
    target = {"iqn": IQN, "serving": True, "open_portals": 1, "recent_hosts": hosts}
    target["luns"] = [{"lun": 1, "state": state}]
    installation = {"host": f"node{number}"}
    return GatewayReport(gateway=f"node{number}", targets=[target], installation=installation)


def survey(down=(), placement=PLACEMENT, paths=(1, 2), versions=None, **changes):
    """`down` has machines and chunkservers, and `versions` is by machine."""
    ids = [10 * number + disk for number in range(1, 6) for disk in (1, 2)]
    silent = [one for one in ids if one in down or one // 10 in down]
    report, daemons, servers = cl.ClusterStatusResponse(), [], {}

    def runs(kind, name, number):
        if number not in down:
            version = (versions or {}).get(number, "0.8.0")
            daemons.append(Daemon(kind, name, f"node{number}", version, version, False))

    for one in ids:
        number, disk = divmod(one, 10)
        server = report.chunkservers.add(id=one, online=one not in silent, pool="default")
        server.address, server.data_directory = (
            f"10.0.0.{number}:671{disk - 1}",
            f"/mnt/d{disk}/copygate",
        )
        server.server = server.zone = f"node{number}"
        server.copysets = sum(one in members for members in placement)
        server.used_bytes, server.capacity_bytes = 10, 100
        runs("chunkserver", str(one), number)
    for number in (1, 2, 3):
        is_up, address = number not in down, f"10.0.0.{number}"
        report.etcd.add(address=f"https://{address}:6702", problem=None if is_up else "no answer")
        servers[f"{address}:6700"] = "follows" if is_up else "no answer"
        service = report.file_services.add(online=is_up, needed=number == 1)
        service.report.address, service.report.leads = f"{address}:6730", number == 1
        runs("mds", f"{address}:6700", number)
    for number in paths:
        runs("iscsi", f"node{number}", number)
    portals = [{"gateway": f"node{n}", "portals": [f"10.1.0.{n}:3260"]} for n in paths]
    found = Survey(
        replace(health.describe(report, "", servers), daemons=tuple(daemons)),
        [copyset(*members, down=silent) for members in placement],
        [ExportRecord(iqn=IQN, luns=[{"lun": 1, "volume": "/vol"}], gateways=portals)],
        [gateway(number) for number in paths if number not in down],
    )
    return replace(found, **changes)


def floating(holder=1, other_state="standby"):
    """The export has a floating address instead, and one host."""
    own = {holder: gateway(holder, state="active")}
    own[holder].targets[0].held_s = 60
    found = survey(gateways=[own.get(n) or gateway(n, 0, other_state) for n in (1, 2)])
    [record] = found.exports
    record.floating = "10.1.0.50/24"
    for number, entry in enumerate(record.gateways, 1):
        entry.portals[:], entry.address = ["10.1.0.50:3260"], f"10.1.0.{number}"
    return found
