"""Snapshots, deltas and heartbeats of the watch."""

from contextlib import aclosing

from aquifer_broker.cluster.ports import ConfigResource
from aquifer_broker.cluster.view import ClusterView
from aquifer_core.cluster_metadata.topology import ClusterUpdate, NewPartitions, NewTopic
from fixtures.broker.cluster_steps import configure, create, isr_change, register, snapshot, stop


async def next_change(updates, after_version):
    return await anext(each async for each in updates if each.version > after_version)


async def test_a_snapshot_is_followed_by_deltas_that_name_only_what_changed(metadata):
    await register(metadata, 2, 1)
    topics = [await create(metadata, (1,), name=name) for name in "ba"]
    async with aclosing(metadata.watch(0)) as updates:
        first = await anext(updates)
        assert first.is_snapshot
        assert [each.broker_id for each in first.brokers] == [1, 2]
        assert first.topics == (topics[1], topics[0])
        versions = [first.version]

        async def delta():
            update = await next_change(updates, versions[-1])
            assert (update.is_snapshot, update.cluster_id) == (False, None)
            assert update.version == versions[-1] + 1
            assert update.wal_floor < update.wal_epoch
            versions.append(update.version)
            brokers = {each.broker_id: each.alive for each in update.brokers}
            return brokers, update.topics, update.deleted_topic_ids, update.broker_configs

        made = await create(metadata, (1,))
        assert await delta() == ({}, (made,), (), {})
        await metadata.delete_topics(["t"])
        assert await delta() == ({}, (), (made.topic_id,), {})
        await configure(metadata, {"log.retention.ms": "5"}, ConfigResource.BROKER, "")
        assert await delta() == ({}, (), (), {"": {"log.retention.ms": "5"}})
        await stop(metadata, 2)
        assert await delta() == ({2: False}, (), (), {})

        await metadata.remove_broker(2)
        update = await next_change(updates, versions[-1])
        assert update.removed_broker_ids == (2,)


async def test_a_resumed_watch_catches_up_and_then_sends_heartbeats(metadata):
    await register(metadata, 1)
    await create(metadata, (1,))
    view = ClusterView()
    view.apply(await snapshot(metadata))
    await metadata.delete_topics(["t"])
    await register(metadata, 2)
    again = await create(metadata, (2,))
    state = await snapshot(metadata)

    async with aclosing(metadata.watch(view.version)) as updates:
        view.apply(await anext(updates))
        assert (view.version, view.topics) == (state.version, {"t": again})
        assert tuple(view.live_brokers()) == state.brokers
        assert await anext(updates) == ClusterUpdate(version=state.version)
    async with aclosing(metadata.watch(state.version)) as updates:
        assert await anext(updates) == ClusterUpdate(version=state.version)


async def test_a_watcher_from_the_future_gets_a_snapshot(metadata):
    state = await snapshot(metadata)
    async with aclosing(metadata.watch(state.version + 1)) as updates:
        assert await anext(updates) == state


async def test_calls_that_change_nothing_keep_the_version(metadata):
    await register(metadata, 1)
    topic = await create(metadata, (1,), configs={"retention.ms": "5"})
    state = await snapshot(metadata)
    await metadata.create_topics([NewTopic(name="t")])
    await metadata.create_topics([NewTopic(name="new")], validate_only=True)
    await metadata.create_partitions([NewPartitions(name="t", total_count=2)], validate_only=True)
    await metadata.delete_topics(["missing"])
    await configure(metadata, {"retention.ms": "5"})
    await configure(metadata, {"retention.ms": "6"}, validate_only=True)
    await metadata.change_isrs([isr_change(topic, (1,))])
    await metadata.elect_leaders([("t", 0)], unclean=False)
    await metadata.reassign({("t", 0): (1,)})
    assert await snapshot(metadata) == state
