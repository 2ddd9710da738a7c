"""Runs the audit, the check that every offset is accounted for, continuously and on request.

A *survey* collects the evidence about the partitions' offsets. A *finding* is a problem that
`aquifer status` reports.
"""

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
_CURRENT_FOR_INTERVALS: Final = 3
_MAX_WAITING: Final = 1_000
_LOST_RECORDS: Final = (FindingCode.OFFSETS_MISSING, FindingCode.OFFSETS_UNREADABLE)

FindingSource = Callable[[], Sequence[Finding]]
"""What another part of the manager has found wrong with the cluster."""


class Survey(NamedTuple):
    """The evidence for each partition, and the findings that arose while it was collected.

    `partitions` is the total number of partitions if the evidence omits those that pass the audit.
    """

    evidence: Mapping[TopicIdPartition, OffsetEvidence]
    findings: Sequence[Finding]
    partitions: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditReport:
    """The result of one audit, as in `GetAuditReportResponse`. `started_s` is monotonic time."""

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
        """Creates the audits, which have no report yet.

        Args:
            survey: Surveys the topic of a name, or all topics for an empty name.
            record: Gets the findings of each audit of the cluster.
            others: Supply further findings for the cluster's report.
            survey_changes: Surveys all topics, but reads only what has changed. Only a request to a
                small cluster reads everything.
        """
        self._survey_changes = survey_changes or partial(survey, "")
        self._survey = survey
        self._record = record
        self._others = others
        self._clock = clock
        self._last: AuditReport | None = None
        # By topic name: the last audit's finding about lost or unreadable records.
        self._losses: Mapping[str, Finding] = {}
        # Concurrent callers share an audit. Each passes whether it needs a full survey.
        self._runs: RequestBatcher[bool, AuditReport] = RequestBatcher(
            self._audit_cluster, most_at_once=2, most_together=_MAX_WAITING
        )

    async def run(self) -> None:
        """Audits the cluster. Call it periodically."""
        await self._runs.answer(False)

    async def report(self, topic: str) -> AuditReport:
        """Returns an audit report of one topic, or of the cluster if `topic` is empty.

        A large cluster gets the last report while that is recent, and otherwise an audit of the
        changes. A small cluster, or one without a report, gets a new full audit.
        """
        if topic:
            return await self._audit(topic, partial(self._survey, topic))
        last = self._last
        if last is not None and last.partitions > _SMALL_CLUSTER:
            age_s = self._clock.monotonic_s() - last.started_s
            if age_s < _CURRENT_FOR_INTERVALS * AUDIT_INTERVAL_S:
                return last
        needs_full_survey = last is None or last.partitions <= _SMALL_CLUSTER
        return await self._runs.answer(needs_full_survey)

    def loss_in(self, topic: str, since_s: float) -> Finding | None:
        """Returns the last audit's finding about lost or unreadable records of a topic, or None.

        An audit counts only if it began after `since_s`, a monotonic time.
        """
        is_recent = self._last is not None and self._last.started_s > since_s
        return self._losses.get(topic) if is_recent else None

    async def _audit_cluster(self, needs_full_survey: Sequence[bool]) -> list[AuditReport]:
        """Audits the cluster once for several callers, and returns the report for each.

        Each item of `needs_full_survey` says whether a caller needs everything to be read again.
        """
        run_survey = partial(self._survey, "") if any(needs_full_survey) else self._survey_changes
        known_findings = set(self._last.findings if self._last else ())
        try:
            report = self._last = await self._audit("", run_survey)
        except AquiferError:
            self._last = None
            raise
        for finding in report.findings:
            if finding.is_error and finding not in known_findings:
                logger.warning("audit_finding", code=finding.code, finding=finding.text)
        self._losses = {
            topic: finding
            for finding in report.findings
            if finding.code in _LOST_RECORDS
            for topic, _ in finding.partitions
        }
        self._record(report.findings)
        return [report] * len(needs_full_survey)

    async def _audit(self, topic: str, run_survey: Callable[[], Awaitable[Survey]]) -> AuditReport:
        """Audits one topic, or the cluster if `topic` is empty, with the surveys of `run_survey`.

        Retention may delete offsets during a survey, which makes them look missing. A survey that
        finds missing offsets is therefore repeated, and only those that both surveys lack count.
        """
        started_s = self._clock.monotonic_s()
        survey = await run_survey()
        if failed := await asyncio.to_thread(_failures, survey):
            survey = await run_survey()
            failed_again = await asyncio.to_thread(_failures, survey)
            failed = {
                where: Unaccounted(
                    _intersection(unaccounted.lost, failed_again[where].lost),
                    _intersection(unaccounted.unjournaled, failed_again[where].unjournaled),
                )
                for where, unaccounted in failed.items()
                if where in failed_again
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


def _intersection(first: Sequence[range], other: Sequence[range]) -> list[range]:
    return without(first, without(first, other))
