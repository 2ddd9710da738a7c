"""The largest response that a request within the limits can have fits into one message."""

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.bounds import stored
from aquifer_core.errors import ErrorReason
from aquifer_metadata.servicer.cluster.cluster_responses import MESSAGE_BYTES, fit_results

REASON = max(ErrorReason, key=len).value


def test_topic_results_fit_and_keep_their_outcomes() -> None:
    result = pb.TopicResult(
        name="n" * 400,
        topic_id="i" * 22,
        error_reason=REASON,
        error_message="é" * 300,
        topic=pb.Topic(name="n" * 249),
    )
    count = stored.TOPICS_PER_REQUEST.most
    response = fit_results(pb.CreateTopicsResponse(results=[result] * count))
    assert response.ByteSize() <= MESSAGE_BYTES
    assert [(each.name, each.topic_id, each.error_reason) for each in response.results] == [
        ("n" * 249, "i" * 22, REASON)
    ] * count


def test_partition_results_fit_and_keep_their_outcomes() -> None:
    result = pb.PartitionResult(
        partition=pb.Partition(replicas=range(100)), error_reason=REASON, error_message="e" * 400
    )
    count = stored.CHANGED_PARTITIONS.most
    response = fit_results(pb.ElectLeadersResponse(results=[result] * count))
    assert response.ByteSize() <= MESSAGE_BYTES
    assert [each.error_reason for each in response.results] == [REASON] * count
