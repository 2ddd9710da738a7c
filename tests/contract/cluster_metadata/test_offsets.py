"""Committed offsets, and the fencing of coordinators."""

from dataclasses import replace

import pytest
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.errors import ConcurrentUpdateError, ErrorReason, PreconditionError
from fixtures.broker.cluster_steps import coordinated_by, create, refused, register, stop

GROUP = "g\0'"
T0 = GroupOffset(
    topic="t", partition=0, offset=2**40, leader_epoch=3, metadata="\0é", commit_timestamp_ms=9
)
T1, U0 = replace(T0, partition=1), replace(T0, topic="u")


async def test_the_last_commit_counts_and_offsets_return_in_order(metadata):
    coordination = coordinated_by(1, await register(metadata, 1))
    await metadata.commit_offsets(GROUP, [U0, replace(T0, offset=2**41)], coordination)
    await metadata.commit_offsets(GROUP, [T1, replace(T0, offset=1), T0], coordination)
    await metadata.commit_offsets("a", [replace(T0, offset=7)], coordination)
    await metadata.commit_offsets("empty", [], coordination)
    assert await metadata.fetch_offsets(GROUP, None) == [T0, T1, U0]
    asked = [("u", 0), ("t", 9), ("t", 0), ("u", 0)]
    assert await metadata.fetch_offsets(GROUP, asked) == [T0, U0]
    assert await metadata.fetch_offsets("unknown", None) == []
    assert [await metadata.has_offsets(each) for each in (GROUP, "empty")] == [True, False]
    assert sorted(await metadata.list_groups()) == ["a", GROUP]


async def test_offsets_are_deleted_by_partition_by_group_and_with_their_topic(metadata):
    coordination = coordinated_by(1, await register(metadata, 1))
    await create(metadata, (1,), name="u")
    await metadata.commit_offsets("a", [T0, T1, U0], coordination)
    await metadata.commit_offsets("b", [T0], coordination)
    await metadata.commit_offsets("c", [U0], coordination)
    for _ in range(2):
        await metadata.delete_offsets("a", [("t", 0)], coordination)
        await metadata.delete_offsets("b", None, coordination)
    assert await metadata.fetch_offsets("a", None) == [T1, U0]
    assert await metadata.list_groups() == ["a", "c"]
    await metadata.delete_topics(["u"])
    assert await metadata.fetch_offsets("a", None) == [T1]
    assert await metadata.list_groups() == ["a"]


async def test_an_empty_selection_means_the_whole_group(metadata):
    coordination = coordinated_by(1, await register(metadata, 1))
    await metadata.commit_offsets(GROUP, [T0, T1], coordination)
    assert await metadata.fetch_offsets(GROUP, []) == [T0, T1]
    await metadata.delete_offsets(GROUP, [], coordination)
    assert await metadata.list_groups() == []


async def test_a_coordinator_is_fenced_by_a_new_registration_and_by_the_end_of_its_own(metadata):
    epochs = await register(metadata, 1, 2)
    coordination = coordinated_by(1, epochs)
    await stop(metadata, 2)
    await metadata.commit_offsets(GROUP, [T0], coordination)
    writes = (
        lambda said: metadata.commit_offsets(GROUP, [T1], said),
        lambda said: metadata.delete_offsets(GROUP, None, said),
    )

    epochs |= await register(metadata, 3)
    for write in writes:
        with pytest.raises(ConcurrentUpdateError) as raised:
            await write(coordination)
        assert raised.value.metadata["clusterVersion"] == str(epochs[3])
    await metadata.commit_offsets(GROUP, [U0], coordinated_by(1, epochs))

    for end in (stop, register):
        await end(metadata, 1)
        for write in writes:
            with refused(PreconditionError, ErrorReason.STALE_BROKER_EPOCH):
                await write(coordinated_by(1, epochs))
    assert await metadata.fetch_offsets(GROUP, None) == [T0, U0]
