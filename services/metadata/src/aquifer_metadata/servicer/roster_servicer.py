"""gRPC front end of the roster, which also keeps the gauge of the roster's findings.

The roster lists the service processes that report to this service. A *replica* here is a running
instance of a service.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from aquifer.metadata.v1 import roster_service_pb2 as pb
from aquifer.metadata.v1.roster_service_pb2_grpc import RosterServiceServicer
from aquifer_core.bounds.stored import PROCESS_REPORT
from aquifer_core.errors import InvalidRequestError
from aquifer_core.health.roster import NOT_SERVING, RUNNING, STOPPED
from aquifer_core.text.escaping import shell_arguments
from aquifer_core.upgrade.level import LATEST_LEVEL, check_level
from aquifer_rpc.convert.health import finding_to_pb, replica_from_pb, replica_to_pb
from aquifer_rpc.kafka_reports import broker_name
from aquifer_rpc.process.addresses import resolved
from aquifer_rpc.telemetry.findings import FindingsGauge
from aquifer_rpc.telemetry.kafka_gauges import KafkaGauges

from aquifer_metadata.domain.roster.attendance import Attendance
from aquifer_metadata.domain.roster.bottlenecks import bottleneck_findings
from aquifer_metadata.domain.roster.findings import down_findings, path_findings
from aquifer_metadata.domain.roster.level import LevelKeeper, Member, level_findings
from aquifer_metadata.domain.roster.succession import replicas_of

_CALLERS: Final = ("storage", "manager", "coordinator", "broker")
_KAFKA_REPORTS_S: Final = 1.0


class RosterServicer(RosterServiceServicer):
    """Serves `RosterService`."""

    def __init__(self, attendance: Attendance, kafka: KafkaGauges, levels: LevelKeeper) -> None:
        self._levels = levels
        self._attendance = attendance
        self._kafka = kafka
        self._gauge = FindingsGauge()

    async def ReportProcess(
        self, request: pb.ReportProcessRequest, context: object
    ) -> pb.ReportProcessResponse:
        """Records a process's report, and then raises if the process is too old for the cluster level."""
        PROCESS_REPORT.check(request.ByteSize())
        replica = replica_from_pb(request.replica)
        is_known = replica.service in _CALLERS and replica.state in (RUNNING, NOT_SERVING, STOPPED)
        if not (is_known and replica.name and replica.addresses):
            raise InvalidRequestError(
                "a report needs a name, an address, and a known service and state"
            )
        await self._attendance.report(request.process_id, replica)
        check_level(replica.name, replica.level, self._levels.level)
        return pb.ReportProcessResponse()

    async def DescribeRoster(
        self, request: pb.DescribeRosterRequest, context: object
    ) -> pb.DescribeRosterResponse:
        with suppress(TimeoutError):  # For a large cluster, the last periodic reading has to do.
            await asyncio.wait_for(self._kafka.record(), _KAFKA_REPORTS_S)
        return await self.survey()

    async def ForgetReplica(
        self, request: pb.ForgetReplicaRequest, context: object
    ) -> pb.ForgetReplicaResponse:
        return pb.ForgetReplicaResponse(names=await self._attendance.forget(request.address))

    async def survey(self) -> pb.DescribeRosterResponse:
        """Brings the roster up to date, and returns its replicas and findings.

        It stores the waiting reports, raises the cluster level if all processes allow that, and
        records the findings in the gauge.
        """
        roster = await self._attendance.refresh()
        replicas = replicas_of(roster.processes.values())
        below_latest_level = await self._levels.review(
            roster.level, replicas, _Plugins(self._kafka)
        )
        callers = [*replicas, *self._kafka.callers]
        unreachable_addresses = sorted(
            {callee.address for caller in callers for callee in caller.unreachable}
        )
        # A caller may use a host name, so resolve it to find the replica at that address.
        resolutions = await asyncio.gather(*map(resolved, unreachable_addresses))
        resolved_addresses = dict(zip(unreachable_addresses, resolutions, strict=True))
        findings = list(down_findings(roster, replicas))
        findings += path_findings(roster, replicas, callers, resolved_addresses)
        findings += bottleneck_findings(replicas)
        findings += level_findings(self._levels.level, below_latest_level)
        self._gauge.record(findings)
        return pb.DescribeRosterResponse(
            replicas=map(replica_to_pb, replicas),
            findings=map(finding_to_pb, findings),
            cluster_level=self._levels.level,
            latest_level=LATEST_LEVEL,
            behind=[member.name for member in below_latest_level],
        )


class _Plugins:
    """Implements `Plugins`."""

    def __init__(self, kafka: KafkaGauges) -> None:
        self._kafka = kafka

    def members(self) -> Iterator[Member]:
        running = {caller.name for caller in self._kafka.callers}
        for (cluster_id, broker_id), level in self._kafka.levels.items():
            name = broker_name(cluster_id, broker_id)
            forget = f"`aquifer kafka forget {shell_arguments(cluster_id, str(broker_id))}`"
            yield Member(f"the plugin of {name}", level, "" if name in running else forget)

    async def refresh(self) -> None:
        await self._kafka.record()
