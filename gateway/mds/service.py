# SPDX-License-Identifier: BSD-3-Clause
"""All services of a metadata server that serves."""

from collections.abc import Callable, Mapping
from functools import partial

from gateway.mds import daemons, pools
from gateway.mds.conditions import Conditions
from gateway.mds.doors import (
    attributes,
    block_sizes,
    limits,
    moves,
    namespace,
    rollbacks,
    sizes,
    topology,
)
from gateway.mds.doors.context import Context
from gateway.mds.doors.shared import Shared
from gateway.mds.heartbeat import Heartbeats
from gateway.mds.housekeeping import Housekeeping
from gateway.mds.operators import Operators
from gateway.mds.recorder import Recorder
from gateway.mds.schedulers.scheduler import Scheduler
from gateway.proto import cluster_pb2 as cl
from gateway.rpc.service import Method, methods_of


class MetadataService:
    """The methods, for the servers of the transports."""

    def __init__(
        self,
        context: Context,
        version: str = "",
        members: Callable[[], Mapping[str, str]] = dict,
    ) -> None:
        """``members`` as in Election."""
        self.context = context
        self.shared = Shared(context)
        self.scheduler = Scheduler(
            run=context.run,
            table=context.table,
            liveness=context.liveness,
            transfers=context.transfers,
            now_ms=context.now_ms,
            now_us=context.now_us,
        )
        self.heartbeats = Heartbeats(context, self.scheduler)
        self.conditions = Conditions(context, self.shared)
        self.operators = Operators(
            context,
            self.scheduler,
            version,
            members,
            self.shared.groups,
            conditions=self.conditions,
        )
        self.recorder = Recorder(context, self.operators)
        self.housekeeping = Housekeeping(
            context, self.heartbeats, self.operators, self.scheduler, self.shared
        )

    def wire_methods(self) -> list[Method]:
        """CurveFSService, TopologyService and SharedStateService: what baidu_std and gRPC serve."""
        return (
            namespace.methods(
                self.context, self.shared.volume_handlers() | sizes.handlers(self.context)
            )
            + topology.methods(self.context)
            + self.shared.state_methods()
        )

    def grpc_methods(self) -> list[Method]:
        """ClusterService, ExportService and the service that moves volumes."""
        handlers = self.heartbeats.handlers() | self.operators.handlers()
        handlers |= pools.handlers(self.context) | daemons.handlers(self.context, self.shared)
        handlers |= limits.handlers(self.context) | attributes.handlers(self.context)
        handlers["MarkRollback"] = partial(rollbacks.mark, self.context)
        handlers |= self.conditions.handlers()
        handlers["GetTimeline"] = self.recorder.get_timeline
        handlers["SetBlockSize"] = partial(block_sizes.change, self.context)
        service = cl.DESCRIPTOR.services_by_name["ClusterService"]
        methods = methods_of(service, handlers.__getitem__) + self.shared.export_methods()
        return methods + moves.methods(self.context)
