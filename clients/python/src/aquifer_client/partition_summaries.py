"""Converts partition summaries to and from protobuf."""

from collections.abc import Sequence

from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as pb
from aquifer_core.capabilities.partition_summary import PartitionSummary
from aquifer_core.errors import InternalError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc import convert


def summaries_request(
    partitions: Sequence[tuple[TopicIdPartition, int | None]],
) -> pb.SummarizePartitionsRequest:
    """Builds the request for partitions, each with the version of its summary that the caller knows."""
    return pb.SummarizePartitionsRequest(
        partitions=[
            pb.SummarizePartition(topic_id_partition=convert.tip_to_pb(tip), known_version=known)
            for tip, known in partitions
        ]
    )


def summaries_from_pb(
    answer: pb.SummarizePartitionsResponse, asked: int
) -> list[PartitionSummary | None]:
    """Returns the summaries of a response in the order of the request, with None for an unchanged one.

    Raises:
        InternalError: the response does not have `asked` partitions.
    """
    if len(answer.partitions) != asked:
        raise InternalError(f"requested {asked} partitions, received {len(answer.partitions)}")
    return [None if partition.unchanged else _from_pb(partition) for partition in answer.partitions]


def _from_pb(summary: pb.PartitionSummary) -> PartitionSummary:
    return PartitionSummary(
        version=summary.version,
        earliest_log_offset=summary.earliest_log_offset
        if summary.HasField("earliest_log_offset")
        else None,
        segments=summary.segments,
        unfinished_segments=summary.unfinished_segments,
        oldest_timestamp_ms=summary.oldest_timestamp_ms,
        highest_end_offset=summary.highest_end_offset,
        highest_offsets={
            highest.leader_epoch: highest.offset for highest in summary.highest_offsets
        },
        generation=summary.generation,
    )
