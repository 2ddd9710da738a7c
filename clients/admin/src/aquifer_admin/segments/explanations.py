"""Asks the managers why segments are still local, not yet deleted, or unreadable. Prints nothing."""

from collections.abc import Callable, Iterable
from typing import Final

from aquifer.common.v1 import partition_pb2
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.manager.v1.remote_log_manager_service_pb2_grpc import RemoteLogManagerServiceStub

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.cluster.managed import managers_of
from aquifer_admin.output import documents
from aquifer_admin.output.documents import Document
from aquifer_admin.services.connection import Role, Session

_READ_FINDINGS: Final = {
    "READABLE": "readable",
    "READ_LOCALLY": "readable",
    "BELOW_LOG_START": "out_of_range",
    "ABOVE_LOG_END": "out_of_range",
    "LEADER_UNKNOWN": "not_checked",
    "LEADERSHIP_MOVED": "not_checked",
    "BROKER_UNREACHABLE": "not_checked",
}
"""Answers to the question `unreadable` that find no fault with the data."""


async def read_explanations(
    session: Session,
    partitions: Iterable[partition_pb2.TopicIdPartition],
    *,
    offset: int | None = None,
    segment: str | None = None,
    advance: Callable[[], None] = lambda: None,
) -> list[Document]:
    """Explains an offset, a remote segment or the most overdue segments. Each partition costs a trial read.

    Show a row's `finding` and `text`. Its `question` is `unreadable` for healthy data too.

    Args:
        advance: called after each partition.
    """

    async def explain(where: partition_pb2.TopicIdPartition) -> list[Document]:
        rows = await _explain(session, where, offset, segment)
        advance()
        return rows

    answers = await in_parallel(map(explain, partitions))
    return [row for each in answers for row in each]


async def _explain(
    session: Session,
    where: partition_pb2.TopicIdPartition,
    offset: int | None,
    segment: str | None,
) -> list[Document]:
    """Explains one partition on its leader's manager, or on any manager if it has none."""
    known = await managers_of(session, where)
    peer = known[0][0] if known else session.replicas(Role.MANAGER)[0]
    stub = RemoteLogManagerServiceStub(peer.channel)
    request = manager_pb2.ExplainRequest(
        topic_id_partition=where, offset=offset, segment_id=segment
    )
    answer = await peer.ask(stub.Explain, request)
    return [explanation(where.partition, each) for each in answer.explanations]


def explanation(partition: int, answer: manager_pb2.Explanation) -> Document:
    """Convert an explanation to a document."""
    question = documents.enum_name(
        manager_pb2.WhyQuestion, answer.question, "WHY_QUESTION_"
    ).lower()
    reason = documents.enum_name(manager_pb2.WhyReason, answer.reason, "WHY_REASON_")
    return {
        "partition": partition,
        "question": question,
        "finding": _READ_FINDINGS.get(reason, question) if question == "unreadable" else question,
        "reason": reason,
        "text": answer.text,
        "start_offset": answer.start_offset,
        "end_offset": answer.end_offset if answer.end_offset >= answer.start_offset else None,
        "segment_id": answer.segment_id if answer.HasField("segment_id") else None,
        "for_ms": answer.for_ms if answer.HasField("for_ms") else None,
        "last_error_reason": answer.last_error_reason or None,
        "last_error": answer.last_error or None,
    }
