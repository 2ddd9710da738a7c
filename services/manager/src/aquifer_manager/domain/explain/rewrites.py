"""Explains what the rewriting (merging and compaction) of remote segments has yet to do.

A `Backlog` holds that work as *stretches* of segments, which are either `due` or still `waiting`.
"""

from collections.abc import Sequence

from aquifer_core.errors import AquiferError
from aquifer_core.remote_log.replacement import FAN_IN
from aquifer_core.text.amounts import as_bytes, as_duration

from aquifer_manager.domain.explain.evidence import Evidence
from aquifer_manager.domain.explain.reasons import Explanation, WhyQuestion, WhyReason
from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.rewrite.backlog import Backlog
from aquifer_manager.domain.rewrite.stretches import Stretch, size_of
from aquifer_manager.domain.rewrite.task import RewriteTask
from aquifer_manager.domain.scheduling.tasks import TaskType


async def explain_rewrites(
    task: RewriteTask, assignment: Assignment, evidence: Evidence
) -> list[Explanation]:
    """Explains why a partition's pending merges or compaction have not happened yet.

    They are blocked, failing, due, or not yet due. Returns one explanation, or none if nothing is
    pending.
    """
    try:
        backlog, obstacle = await task.survey(assignment)
    except AquiferError:
        return []  # the other explanations name the service that is unavailable
    pending = backlog.due or backlog.waiting
    state = evidence.tasks.get(TaskType.REWRITE)
    if not pending:
        return []
    # A compacted topic's pending work is compaction, unless only merges are due.
    only_merges_are_due = bool(backlog.merges) and not backlog.compaction
    is_compaction = backlog.limits.config.compact and not only_merges_are_due
    subject = f"{'compaction' if is_compaction else 'merging'} of {_amount(pending)}"
    failing_state = state if state and state.consecutive_failures else None
    for_ms = None
    if obstacle:
        reason, text = WhyReason.REWRITE_BLOCKED, f"{subject} waits: {obstacle}"
        since_ms = assignment.work.rewrite_blocked_ms
        for_ms = None if since_ms is None else max(0, evidence.now_ms - since_ms)
    elif failing_state:
        reason, text = WhyReason.REWRITE_FAILING, f"{subject} is failing"
        for_ms = failing_state.without_success_ms
    elif backlog.due:
        reason = WhyReason.REWRITE_DUE
        text = f"{subject} is {'in progress' if state and state.running else 'due'}"
    else:
        reason = WhyReason.REWRITE_NOT_DUE
        text = f"{subject} waits for {_awaited(backlog, evidence.now_ms)}"
    return [
        Explanation(
            question=WhyQuestion.NOT_REWRITTEN,
            reason=reason,
            text=text,
            start_offset=pending[0].start,
            end_offset=pending[-1].stop - 1,
            for_ms=for_ms,
            last_error_reason=failing_state.last_error_reason if failing_state else "",
            last_error=failing_state.last_error if failing_state else "",
        )
    ]


def _amount(stretches: Sequence[Stretch]) -> str:
    count = sum(len(stretch.segments) for stretch in stretches)
    return f"{count} segment{'' if count == 1 else 's'} ({as_bytes(size_of(stretches))})"


def _awaited(backlog: Backlog, now_ms: int) -> str:
    """Returns a text that says what a rewrite that is not yet due is waiting for."""
    config = backlog.limits.config
    if not config.compact:
        return f"{FAN_IN} adjacent ones that were merged equally often"
    return (
        f"min.cleanable.dirty.ratio={config.min_cleanable_dirty_ratio:g} and the compaction lags;"
        f" the next check is within {as_duration(max(0, backlog.due_ms - now_ms))}"
    )
