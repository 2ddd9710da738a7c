"""Plans remote retention in SQL, following Kafka's RLMExpirationTask.

The result equals that of `aquifer_core.remote_log.retention.plan_retention`, as a property test
checks. Only the *candidates*, which are the segments to delete, leave the database. Their *class*
is the order in which they are selected: expired segments, those outside the lineage, abandoned
copies, and last the `UNFINISHED` deletions.

A large partition takes two paged passes. The *survey* sums the sizes, and the *expiry* scan then
finds the expired segments, oldest first.
"""

import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import build_filtered_leader_epoch_map
from aquifer_core.ports import RetentionCandidate, RetentionPlan, RetentionPolicy, RetentionReason
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.remote_log.retention_statements import (
    EXPIRY,
    PLAN,
    SURVEY,
    UNFINISHED,
    CandidateRow,
    ExpiryRow,
    PlanRow,
    SurveyRow,
)
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key, segment_from_row

_EXPIRY_GROWTH: Final = 8
"""The scan stops at the first retained segment, so it starts with small pages and grows them."""

_NO_OFFSET: Final = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class RetentionSizes:
    """Batch sizes of retention queries.

    Attributes:
        whole: partitions with fewer segments are planned in one statement.
        page: segments per statement, to stay well within the statement timeout.
        first_step: size of the first expiry page; usually few segments have expired since the last
            run.
        candidates: maximum candidates per plan, to fit in a message; later runs select the rest.
    """

    whole: int = 20_000
    page: int = 250_000
    first_step: int = 1_000
    candidates: int = 5_000


@dataclass(slots=True, kw_only=True)
class _Survey:
    """The state of the first pass, which sums the sizes and finds the deletions that do not depend on them.

    Attributes:
        after: The highest start offset so far, after which the next page begins.
        covered_until: The highest end offset so far of the segments that fit the leader's epochs.
        chosen: The candidates so far.
    """

    after: int = _NO_OFFSET
    covered_until: int = _NO_OFFSET
    remote_bytes: int = 0
    ended: bool = False
    chosen: _Candidates

    def add_page(self, rows: Sequence[SurveyRow], size: int) -> None:
        """Adds the result of one page. A page with fewer than `size` segments is the last."""
        totals = rows[0]  # Every row repeats the page's totals.
        self.remote_bytes += totals.remote_bytes
        self.after = _max_offset(self.after, totals.last_start)
        self.covered_until = _max_offset(self.covered_until, totals.covered_until)
        self.ended = totals.segments < size
        self.chosen.add(rows)

    def parameters(self) -> dict[str, Any]:
        """Parameters of the next page."""
        return {
            "after": self.after,
            "covered_until": self.covered_until,
            "last_class": self.chosen.last_class,
        }


@dataclass(slots=True, kw_only=True)
class _Expiry:
    """The state of the second pass, which scans from the oldest segment to the first that is retained.

    Attributes:
        total_bytes: The size of the remote log, from the survey.
        after: The highest start offset so far, after which the next page begins.
        covered_until: The highest end offset so far of the segments that fit the leader's epochs.
        chosen_until: The highest end offset of the segments that the scan has considered.
        freed_bytes: By how much the deletion of those segments would shrink the log.
        moved_to: The log start offset after the expired segments so far.
        chosen: The candidates so far.
    """

    total_bytes: int
    after: int = _NO_OFFSET
    covered_until: int = _NO_OFFSET
    chosen_until: int = _NO_OFFSET
    freed_bytes: int = 0
    moved_to: int = _NO_OFFSET
    ended: bool = False
    chosen: _Candidates

    def add_page(self, rows: Sequence[ExpiryRow], size: int) -> None:
        """Adds the result of one page. The scan ends at a retained segment, or a page shorter than `size`."""
        totals = rows[0]  # Every row repeats the page's totals.
        self.moved_to = _max_offset(self.moved_to, totals.moved_to)
        self.after = _max_offset(self.after, totals.last_start)
        self.covered_until = _max_offset(self.covered_until, totals.covered_until)
        self.chosen_until = _max_offset(self.chosen_until, totals.chosen_until)
        self.freed_bytes += totals.freed_bytes
        self.ended = totals.stopped or totals.segments < size
        self.chosen.add(rows)

    def parameters(self) -> dict[str, Any]:
        """Parameters of the next page."""
        return {
            "after": self.after,
            "covered_until": self.covered_until,
            "chosen_until": self.chosen_until,
            "freed_bytes": self.freed_bytes,
            "total_bytes": self.total_bytes,
            "last_class": self.chosen.last_class,
        }


class _Ranked(NamedTuple):
    """A candidate, its class, and the time of the last attempt if its deletion is unfinished."""

    candidate_class: int
    tried_ms: int
    candidate: RetentionCandidate


@dataclass(slots=True)
class _Candidates:
    """The first `max_candidates` candidates, ordered by class and then by offset.

    Unfinished deletions are ordered by the time of their last attempt instead.
    """

    tip: TopicIdPartition
    max_candidates: int
    found: list[_Ranked] = field(default_factory=list)

    def add(self, rows: Sequence[SurveyRow | ExpiryRow | PlanRow]) -> None:
        """Adds a page's candidates. Pages must arrive in order."""
        self.found += (_ranked(self.tip, row.candidate) for row in rows if row.candidate)
        # The sort is stable, so candidates that tie stay in the order of their offsets.
        self.found.sort(key=lambda ranked: (ranked.candidate_class, ranked.tried_ms))
        del self.found[self.max_candidates :]

    @property
    def candidates(self) -> tuple[RetentionCandidate, ...]:
        return tuple(ranked.candidate for ranked in self.found)

    @property
    def last_class(self) -> int:
        """The highest class of which a later page could still add a candidate."""
        if len(self.found) < self.max_candidates or self.found[-1].candidate_class == UNFINISHED:
            return UNFINISHED
        return self.found[-1].candidate_class - 1


class RemoteLogRetention:
    """Plans retention, read-only. No statement reads more than a page of segments."""

    def __init__(self, database: Database, sizes: RetentionSizes | None = None) -> None:
        self._database = database
        self._sizes = sizes or RetentionSizes()

    async def plan(
        self,
        tip: TopicIdPartition,
        lineage: Mapping[int, int],
        policy: RetentionPolicy,
        now_ms: int,
    ) -> RetentionPlan:
        """Returns the segments that retention would delete now; of a large backlog, only the first ones."""
        values = plan_values(tip, lineage, policy, now_ms, self._sizes)
        # First try one statement, which reads up to `self._sizes.whole` segments.
        rows = await self._database.fetch(PLAN, values)
        totals = rows[0]  # Every row repeats the totals.
        remote_bytes, new_start = totals.remote_bytes, totals.moved_to
        chosen = _Candidates(tip, self._sizes.candidates)
        chosen.add(rows)
        # If the statement reached that limit, its result may be incomplete, and is replaced.
        needs_pages = totals.segments >= self._sizes.whole
        if needs_pages:
            chosen, remote_bytes, new_start = await self._database.snapshot(
                lambda connection: self._pages(connection, tip, values)
            )
        raises_log_start = new_start is not None and new_start > policy.log_start_offset
        return RetentionPlan(
            candidates=chosen.candidates,
            new_log_start_offset=new_start if raises_log_start else None,
            remote_bytes=remote_bytes,
        )

    async def _pages(
        self, connection: AsyncConnection, tip: TopicIdPartition, values: Mapping[str, Any]
    ) -> tuple[_Candidates, int, int]:
        """Plans a large partition in pages, and returns the candidates, the total size and the new log start.

        Both passes read one snapshot, so that the sizes are consistent.
        """
        await connection.begin()
        chosen = _Candidates(tip, self._sizes.candidates)
        survey = _Survey(chosen=chosen)
        parameters = {**values, "page_size": self._sizes.page}
        while not survey.ended:
            surveyed = await SURVEY.rows(connection, {**parameters, **survey.parameters()})
            survey.add_page(surveyed, self._sizes.page)
        # Retention by size needs the total size, which is known only after the whole survey.
        expiry = _Expiry(total_bytes=survey.remote_bytes, chosen=chosen)
        # This scan stops at the first retained segment, so its pages start small and then grow.
        page_size = self._sizes.first_step
        while not expiry.ended:
            parameters = {**values, "page_size": page_size}
            scanned = await EXPIRY.rows(connection, {**parameters, **expiry.parameters()})
            expiry.add_page(scanned, page_size)
            page_size = min(self._sizes.page, page_size * _EXPIRY_GROWTH)
        return chosen, survey.remote_bytes, expiry.moved_to


def _max_offset(offset: int, other: int | None) -> int:
    return offset if other is None else max(offset, other)


def _ranked(tip: TopicIdPartition, row: CandidateRow) -> _Ranked:
    candidate = RetentionCandidate(
        metadata=segment_from_row(tip, row.segment), reason=RetentionReason[row.reason]
    )
    tried_ms = row.segment.event_timestamp_ms if row.candidate_class == UNFINISHED else 0
    return _Ranked(row.candidate_class, tried_ms, candidate)


def plan_values(
    tip: TopicIdPartition,
    lineage: Mapping[int, int],
    policy: RetentionPolicy,
    now_ms: int,
    sizes: RetentionSizes = RetentionSizes(),
) -> Mapping[str, Any]:
    """Returns the parameters of the retention statements, for a partition's first page."""
    nonempty_epochs = build_filtered_leader_epoch_map(lineage)
    return partition_key(tip).values | {
        "lineage_epochs": list(nonempty_epochs),
        "lineage_starts": list(nonempty_epochs.values()),
        "earliest_epoch": min(lineage, default=None),
        "log_start_offset": policy.log_start_offset,
        "log_end_offset": policy.log_end_offset,
        # With unlimited retention, the cut-off is before every timestamp.
        "cut_off_ms": now_ms - policy.retention_ms if policy.retention_ms >= 0 else -1,
        "retention_bytes": policy.retention_bytes,
        "local_only_bytes": policy.local_only_bytes,
        "in_progress": [uuid.UUID(bytes=segment_id.raw) for segment_id in policy.in_progress],
        "copy_abandoned_after_ms": policy.copy_abandoned_after_ms,
        "now_ms": now_ms,
        # The remaining values are the state of a scan before its first page. `_Survey` and
        # `_Expiry` describe that state, and replace the values for later pages.
        "page_size": sizes.whole,
        "max_candidates": sizes.candidates,
        "after": _NO_OFFSET,
        "covered_until": _NO_OFFSET,
        "chosen_until": _NO_OFFSET,
        "freed_bytes": 0,
        "last_class": UNFINISHED,
    }
