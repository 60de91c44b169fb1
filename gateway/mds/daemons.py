# SPDX-License-Identifier: BSD-3-Clause
"""Lists the daemons that report to this server, with their versions."""

from typing import Any

from gateway import releases
from gateway.daemon import installation
from gateway.health.paths import SILENCE_S
from gateway.mds.doors.context import Context
from gateway.mds.doors.shared import Shared
from gateway.mds.security.readiness import is_plain
from gateway.mds.store.refusal import ClusterRefusalError
from gateway.proto.daemons_pb2 import ListDaemonsResponse, ReportFileServiceResponse
from gateway.proto.network_pb2 import ReportNetworkResponse
from gateway.rpc.service import Handler, Peer, Reply


def handlers(context: Context, shared: Shared) -> dict[str, Handler]:
    """The methods of ClusterService."""

    async def list_daemons(request: Any, _: bytes, peer: Peer) -> Reply:
        response = ListDaemonsResponse()
        add = response.daemons.add
        add(kind="mds", name="", installation=installation.THIS.describe())
        for number in sorted(context.reporting()):
            if presence := context.liveness.seen.get(number):
                add(kind="chunkserver", name=str(number), installation=presence.installation)
        for report in sorted(shared.gateways(SILENCE_S), key=lambda one: one.gateway):
            add(kind="iscsi", name=report.gateway, installation=report.installation)
        for service in context.file_services.describe({}):
            add(kind="fs", name=service.report.address, installation=service.report.installation)
        return Reply(response)

    async def report_file_service(request: Any, _: bytes, peer: Peer) -> Reply:
        request.plain = is_plain(peer)
        if not request.installation.knows_grants:
            # It ignores the refusal, so the status has to show it.
            reason = releases.refusal(f"the file metadata service at {request.address}")
            request.leads, request.stopped, request.problem = False, True, reason
            context.file_services.note(request)
            raise ClusterRefusalError("FAILED_PRECONDITION", reason)
        context.file_services.note(request)
        return Reply(ReportFileServiceResponse(knows_names=True))

    async def report_network(request: Any, _: bytes, peer: Peer) -> Reply:
        context.network.note(request)
        return Reply(ReportNetworkResponse())

    return {
        "ListDaemons": list_daemons,
        "ReportFileService": report_file_service,
        "ReportNetwork": report_network,
    }
