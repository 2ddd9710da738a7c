"""Changes of the cluster in messages of bounded size, and whole again on the other side."""

from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from dataclasses import replace

import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    ClusterUpdate,
    PartitionInfo,
    TopicInfo,
)
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.servicer.cluster.cluster_change_parts import change_parts, change_to_pb
from aquifer_rpc.cluster_parts import whole_changes
from aquifer_rpc.convert.cluster import topic_to_pb, update_from_pb

BROKER = BrokerInfo(
    broker_id=1, incarnation="x", endpoints=(), rack="", broker_log_address="", log_dirs=()
)


def topic(name: str, partitions: int) -> TopicInfo:
    return TopicInfo(
        topic_id=KafkaUuid.random(),
        name=name,
        partitions=tuple(
            PartitionInfo(
                partition=number,
                replicas=(1, 2, 3),
                isr=(1, 2, 3),
                leader=1,
                leader_epoch=300,
                partition_epoch=300,
            )
            for number in range(partitions)
        ),
        configs={"retention.ms": "5"},
    )


def snapshot(*topics: TopicInfo) -> ClusterUpdate:
    return ClusterUpdate(
        version=0,
        is_snapshot=True,
        cluster_id="c",
        brokers=(BROKER,),
        topics=topics,
        broker_configs={"1": {"a": "b"}},
    )


def delta(*topics: TopicInfo) -> ClusterUpdate:
    deleted = (KafkaUuid.random(),)
    return ClusterUpdate(
        version=0,
        brokers=(BROKER,),
        topics=topics,
        deleted_topic_ids=deleted,
        broker_configs={"1": {}},
    )


async def joined(
    parts: Iterable[pb.WatchClusterMetadataResponse],
) -> list[pb.WatchClusterMetadataResponse]:
    async def stream() -> AsyncGenerator[pb.WatchClusterMetadataResponse]:
        for part in parts:
            # As if it had come over the wire: each message on its own.
            yield pb.WatchClusterMetadataResponse.FromString(part.SerializeToString())

    async with aclosing(whole_changes(stream())) as changes:
        return [change async for change in changes]


@pytest.mark.parametrize("make", [snapshot, delta])
@pytest.mark.parametrize("sizes", [[], [1], [3, 0, 2, 5], [25, 1, 10, 11]])
async def test_parts_reassemble_to_the_change(make: object, sizes: list[int]) -> None:
    content = make(*(topic(f"t{number}", size) for number, size in enumerate(sizes)))  # type: ignore[operator]
    change = replace(content, version=7)
    for part_bytes in (1, 200, 1024 * 1024):
        parts = list(change_parts(change, part_bytes, piece_partitions=10))
        assert [part.continues for part in parts] == [True] * (len(parts) - 1) + [False]
        assert await joined(parts) == [change_to_pb(change)]


async def test_no_message_is_larger_than_a_part_and_a_topic() -> None:
    topics = [topic(f"t{number}", 100) for number in range(30)]
    change = replace(snapshot(*topics), version=7)
    largest = max(topic_to_pb(each).ByteSize() for each in topics)
    parts = list(change_parts(change, part_bytes=10_000))
    assert len(parts) > 5
    assert max(part.ByteSize() for part in parts) < 10_000 + largest + 100


async def test_changes_keep_order_and_heartbeats_pass_through() -> None:
    changes = [
        replace(snapshot(topic("a", 1), topic("b", 1)), version=1),
        ClusterUpdate(version=1),
        replace(delta(topic("a", 2), topic("b", 2)), version=2),
    ]
    parts = [part for change in changes for part in change_parts(change, 1)]
    assert await joined(parts) == [change_to_pb(change) for change in changes]


async def test_incomplete_change_is_dropped_when_stream_fails() -> None:
    first, second = [
        replace(delta(topic("a", 2), topic("b", 2)), version=version) for version in (1, 2)
    ]
    parts = [*change_parts(first, 1), *list(change_parts(second, 1))[:1]]
    assert await joined(parts) == [change_to_pb(first)]


def _with_large_items(make: Callable[..., ClusterUpdate]) -> ClusterUpdate:
    large = replace(topic("large", 25), configs={"aquifer.a": "é" * 3_000, "k" * 2_500: "v"})
    return replace(
        make(topic("a", 3), large, replace(large, topic_id=KafkaUuid.random()), topic("z", 400)),
        version=7,
        wal_epoch=3,
        wal_floor=2,
        brokers=tuple(replace(BROKER, broker_id=number) for number in range(300)),
        broker_configs={"": {"a": "b" * 5_000}, **{f"group/{n}": {"a": "b"} for n in range(300)}},
    )


@pytest.mark.parametrize("make", [snapshot, delta])
async def test_fragments_keep_every_message_small(make: Callable[..., ClusterUpdate]) -> None:
    change = _with_large_items(make)
    parts = list(change_parts(change, 1_000, fragments=True))
    assert max(part.ByteSize() for part in parts) < 1_100
    assert await joined(parts * 2) == [change_to_pb(change)] * 2


@pytest.mark.parametrize("make", [snapshot, delta])
async def test_a_caller_that_does_not_accept_fragments_gets_none(
    make: Callable[..., ClusterUpdate],
) -> None:
    """It would skip them, and take their topics for deleted."""
    change = _with_large_items(make)
    parts = list(change_parts(change, 1_000))
    assert not any(part.fragment for part in parts)
    assert await joined(parts) == [change_to_pb(change)]


def test_brokers_are_never_hidden_from_redaction_in_fragments() -> None:
    change = replace(snapshot(), version=1, brokers=(replace(BROKER, rack="r" * 100),))
    parts = list(change_parts(change, 10, fragments=True))
    assert [each.incarnation for part in parts for each in part.snapshot.brokers] == ["x"]


async def test_many_deletions_are_split() -> None:
    ids = tuple(KafkaUuid.random() for _ in range(25_000))
    change = ClusterUpdate(version=2, deleted_topic_ids=ids)
    parts = list(change_parts(change, 250_000))
    assert len(parts) == 3
    assert await joined(parts) == [change_to_pb(change)]


@pytest.mark.parametrize("part_bytes", [1, 200, 1024 * 1024])
async def test_changed_partitions_and_removed_brokers_survive_any_split(part_bytes: int) -> None:
    change = replace(
        delta(topic("whole", 12)),
        version=7,
        changed_partitions={KafkaUuid.random(): topic("t", 50).partitions[::2] for _ in range(2)},
        removed_broker_ids=(4, 5),
        removed_broker_epoch=6,
    )
    [whole] = await joined(change_parts(change, part_bytes, piece_partitions=10, fragments=True))
    assert update_from_pb(whole) == change
