"""The answers of `aquifer why`: why segments are still local, not yet deleted, or unreadable."""

from dataclasses import dataclass, replace
from typing import Final

from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2

from aquifer_admin.output.documents import enum_name

_READ_FINDINGS: Final = {
    "READABLE": "readable",
    "READ_LOCALLY": "readable",
    "BELOW_LOG_START": "out_of_range",
    "ABOVE_LOG_END": "out_of_range",
    "SEGMENTS_UNKNOWN": "not_checked",
    "LEADER_UNKNOWN": "not_checked",
    "LEADERSHIP_MOVED": "not_checked",
    "BROKER_UNREACHABLE": "not_checked",
}
"""Answers to the question `unreadable` that find no fault with the data."""
_COPIED: Final = ("BROKER_NOT_TOLD", "LOCAL_RETENTION_DUE", "LOCAL_RETENTION_NOT_REACHED")


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """Why a range of offsets is as it is.

    Show `finding` and `text`: `question` is `unreadable` for healthy data too.
    """

    partition: int
    question: str
    finding: str
    reason: str
    text: str
    start_offset: int
    end_offset: int | None
    segment_id: str | None
    for_ms: int | None
    last_error_reason: str | None
    last_error: str | None


def explanation(partition: int, answer: manager_pb2.Explanation) -> Explanation:
    """Converts a manager's answer. A question or reason that this version does not know is given as its number."""
    question = enum_name(manager_pb2.WhyQuestion, answer.question, "WHY_QUESTION_").lower()
    reason = enum_name(manager_pb2.WhyReason, answer.reason, "WHY_REASON_")
    # The finding normally repeats the question, such as `still_local`. But the reason for the
    # question `unreadable` may say that the data is fine or was not checked.
    finding = _READ_FINDINGS.get(reason, question) if question == "unreadable" else question
    return Explanation(
        partition=partition,
        question=question,
        finding=finding,
        reason=reason,
        text=answer.text,
        start_offset=answer.start_offset,
        end_offset=answer.end_offset if answer.end_offset >= answer.start_offset else None,
        segment_id=answer.segment_id if answer.HasField("segment_id") else None,
        for_ms=answer.for_ms if answer.HasField("for_ms") else None,
        last_error_reason=answer.last_error_reason or None,
        last_error=answer.last_error or None,
    )


def as_diskless(row: Explanation) -> Explanation:
    """Rewords a finding for a diskless topic, whose records are in WAL files and not on disks until they are tiered."""
    if row.finding != "still_local":
        return row
    return replace(row, finding="tiered" if row.reason in _COPIED else "not_yet_tiered")
