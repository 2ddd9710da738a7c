"""Converts explanations to messages of `aquifer.manager.v1`."""

from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer_rpc.convert import alike

from aquifer_manager.domain.explain.reasons import Explanation


def explanation_to_pb(explanation: Explanation) -> pb.Explanation:
    """Converts an explanation to its message."""
    segment_id = explanation.segment_id
    return alike(
        pb.Explanation,
        explanation,
        question=pb.WhyQuestion.ValueType(explanation.question.value),
        reason=pb.WhyReason.Value(f"WHY_REASON_{explanation.reason.value}"),
        segment_id=None if segment_id is None else str(segment_id),
    )
