"""Splits leadership changes into messages within gRPC's size limit."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as pb
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc import convert

# About 1.5 MB with the longest names; the message limit is 4 MiB.
_PER_MESSAGE: Final = 5_000


def leadership_requests(
    leaders: Mapping[TopicIdPartition, int], followers: Collection[TopicIdPartition]
) -> Iterator[pb.OnPartitionLeadershipChangesRequest]:
    """Splits a leadership change into requests that can be sent in any order."""
    for some_leaders in _parts(list(leaders.items())):
        yield pb.OnPartitionLeadershipChangesRequest(
            leaders=[
                pb.LeadPartition(
                    topic_id_partition=convert.tip_to_pb(partition), leader_epoch=leader_epoch
                )
                for partition, leader_epoch in some_leaders
            ]
        )
    for some_followers in _parts(list(followers)):
        yield pb.OnPartitionLeadershipChangesRequest(
            followers=list(map(convert.tip_to_pb, some_followers))
        )


def stop_requests(partitions: Collection[TopicIdPartition]) -> Iterator[pb.OnStopPartitionsRequest]:
    """Splits stopped partitions into requests that can be sent in any order."""
    for stopped in _parts(list(partitions)):
        yield pb.OnStopPartitionsRequest(partitions=list(map(convert.tip_to_pb, stopped)))


def _parts[T](items: Sequence[T]) -> Iterator[Sequence[T]]:
    for start in range(0, len(items), _PER_MESSAGE):
        yield items[start : start + _PER_MESSAGE]
