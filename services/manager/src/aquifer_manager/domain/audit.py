"""Runs the audit of offsets continuously, and on request."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

import structlog
from aquifer_core.cluster_metadata.gaps import Gap, without
from aquifer_core.errors import AquiferError
from aquifer_core.health.audit import OffsetEvidence, Unaccounted, audit_offsets
from aquifer_core.health.findings import Finding, FindingCode, errors_first
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher

logger = structlog.get_logger(__name__)

AUDIT_INTERVAL_S: Final = 30.0
_SMALL_CLUSTER: Final = 2_000
"""With up to this many partitions, a request waits for a new audit instead of getting the last report."""
_MAX_WAITING: Final = 1_000
_LOST_RECORDS: Final = (FindingCode.OFFSETS_MISSING, FindingCode.OFFSETS_UNREADABLE)

FindingSource = Callable[[], Sequence[Finding]]
"""What another part of the manager has found wrong with the cluster."""


class Survey(NamedTuple):
    """The evidence for each partition, and what its sources have found wrong themselves.

    `partitions` is their number, if the evidence leaves out those that pass the audit.
    """

    evidence: Mapping[TopicIdPartition, OffsetEvidence]
    findings: Sequence[Finding]
    partitions: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditReport:
    """See `GetAuditReportResponse`."""

    findings: Sequence[Finding]
    gaps: Sequence[Gap]
    partitions: int
    started_s: float


class Audits:
    """Runs audits and keeps the last report. Methods raise `AquiferError` if the metadata service is unavailable."""

    def __init__(
        self,
        survey: Callable[[str], Awaitable[Survey]],
        record: Callable[[Sequence[Finding]], None],
        clock: Clock,
        others: Sequence[FindingSource] = (),
        survey_changes: Callable[[], Awaitable[Survey]] | None = None,
    ) -> None:
        """`survey` takes a topic name, or an empty one for all.

        `record` gets the findings of each audit of the cluster.

        `survey_changes` surveys all topics at the cost of what has changed. Only a request to a
        small cluster reads everything.
        """
        self._survey_changes = survey_changes or partial(survey, "")
        self._survey = survey
        self._record = record
        self._others = others
        self._clock = clock
        self._last: AuditReport | None = None
        self._losses: Mapping[str, Finding] = {}
        self._runs: RequestBatcher[bool, AuditReport] = RequestBatcher(
            self._audit_cluster, most_at_once=2, most_together=_MAX_WAITING
        )

    async def run(self) -> None:
        """Audits the cluster. Call it periodically."""
        await self._runs.answer(False)

    async def report(self, topic: str) -> AuditReport:
        """See `GetAuditReport`."""
        if topic:
            return await self._audit(topic, partial(self._survey, topic))
        last = self._last
        is_current = last and self._clock.monotonic_s() - last.started_s < 3 * AUDIT_INTERVAL_S
        return (
            last
            if last and is_current and last.partitions > _SMALL_CLUSTER
            else await self._runs.answer(not last or last.partitions <= _SMALL_CLUSTER)
        )

    def loss_in(self, topic: str, since_s: float) -> Finding | None:
        """Returns a finding about lost or unreadable records of a topic from the last audit, if
        that began after a monotonic time.
        """
        is_recent = self._last is not None and self._last.started_s > since_s
        return self._losses.get(topic) if is_recent else None

    async def _audit_cluster(self, callers: Sequence[bool]) -> list[AuditReport]:
        """Audits the cluster for several callers, each of which says whether everything is to be read."""
        gather = partial(self._survey, "") if any(callers) else self._survey_changes
        known = set(self._last.findings if self._last else ())
        try:
            report = self._last = await self._audit("", gather)
        except AquiferError:
            self._last = None
            raise
        for finding in report.findings:
            if finding.is_error and finding not in known:
                logger.warning("audit_finding", code=finding.code, finding=finding.text)
        self._losses = {
            topic: finding
            for finding in report.findings
            if finding.code in _LOST_RECORDS
            for topic, _ in finding.partitions
        }
        self._record(report.findings)
        return [report] * len(callers)

    async def _audit(self, topic: str, gather: Callable[[], Awaitable[Survey]]) -> AuditReport:
        """Audits one topic, or all.

        Offsets count as missing only if two surveys lack them, because retention runs during a
        survey.
        """
        started_s = self._clock.monotonic_s()
        survey = await gather()
        if failed := await asyncio.to_thread(_failures, survey):
            again = await asyncio.to_thread(_failures, survey := await gather())
            failed = {
                where: Unaccounted(*map(_common, unaccounted, again[where], strict=True))
                for where, unaccounted in failed.items()
                if where in again
            }
        findings = (
            finding
            for where, unaccounted in failed.items()
            for finding in unaccounted.findings(where)
        )
        others = [] if topic else [finding for source in self._others for finding in source()]
        return AuditReport(
            findings=errors_first([*findings, *survey.findings, *others]),
            gaps=[
                Gap(where.partition, lost.start, lost.stop)
                for where, unaccounted in failed.items()
                for lost in unaccounted.lost
            ],
            partitions=survey.partitions or len(survey.evidence),
            started_s=started_s,
        )


def _failures(survey: Survey) -> dict[TopicIdPartition, Unaccounted]:
    return {
        where: result
        for where, evidence in survey.evidence.items()
        if any(result := audit_offsets(evidence))
    }


def _common(first: Sequence[range], other: Sequence[range]) -> list[range]:
    return without(first, without(first, other))
