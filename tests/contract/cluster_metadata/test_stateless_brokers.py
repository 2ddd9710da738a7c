"""Ids, removal and placement of stateless brokers."""

from dataclasses import replace

import pytest
from aquifer_broker.cluster.ports import ConfigResource
from aquifer_broker.cluster.view import ClusterView
from aquifer_core.cluster_metadata.topology import (
    ConfigChange,
    ConfigOperation,
    GroupOffset,
    NewPartitions,
    NewTopic,
)
from aquifer_core.config.declared import declared_configs, declared_factor
from aquifer_core.config.topic import is_coordinated, is_true
from aquifer_core.errors import (
    ConcurrentUpdateError,
    ErrorReason,
    InvalidConfigurationError,
    RemoteResourceNotFoundError,
)
from fixtures.broker.cluster_steps import (
    HOME_FEATURES,
    STATELESS_FEATURES,
    broker_epochs,
    configure,
    coordinated_by,
    create,
    new_process,
    register,
    register_stateless,
    snapshot,
    stop,
    stored_topic,
)


async def test_ids_are_never_repeated_and_skip_those_of_configured_brokers(metadata):
    first = await metadata.allocate_broker_id()
    # Each of these calls makes one version, so the next allocation would hit this id.
    await register(metadata, first + 2)
    assert [await metadata.allocate_broker_id() for _ in range(2)] == [first + 3, first + 4]

    await stop(metadata, first + 2)
    with pytest.raises(InvalidConfigurationError, match="has been configured with"):
        await register(metadata, first + 2, features=STATELESS_FEATURES)


async def test_a_stateless_broker_is_removed_with_its_lease_and_can_rejoin(metadata):
    """DL-66."""
    await register(metadata, 1)
    broker = new_process(await metadata.allocate_broker_id(), features=STATELESS_FEATURES)
    lease = await metadata.register_broker(broker)
    await configure(metadata, {"log.roll.ms": "5"}, ConfigResource.BROKER, str(broker.broker_id))

    await stop(metadata, 1, broker.broker_id)

    state = await snapshot(metadata)
    assert ([each.broker_id for each in state.brokers], state.broker_configs) == ([1], {})
    with pytest.raises(RemoteResourceNotFoundError):
        await metadata.heartbeat(broker.broker_id, lease.broker_epoch)
    assert (await metadata.register_broker(broker)).broker_epoch > lease.broker_epoch


async def test_a_removed_broker_still_fences_the_coordinators_that_missed_it(metadata):
    stale = coordinated_by(1, await register(metadata, 1))
    view = ClusterView()
    view.apply(await snapshot(metadata))
    offsets = [GroupOffset(topic="t", partition=0, offset=1)]

    await stop(metadata, await register_stateless(metadata))

    with pytest.raises(ConcurrentUpdateError):
        await metadata.commit_offsets("g", offsets, stale)
    assert view.apply(await snapshot(metadata)).missed_broker
    await metadata.commit_offsets("g", offsets, replace(stale, cluster_version=view.version))
    seen = await register_stateless(metadata)
    view.apply(await snapshot(metadata))
    await stop(metadata, seen)
    assert not view.apply(await snapshot(metadata)).missed_broker


async def test_replicas_go_only_to_brokers_with_a_disk(metadata):
    await register(metadata, 1, features=HOME_FEATURES)
    stateless = await register_stateless(metadata)
    await create(metadata, (1,))

    spread, too_many, assigned = await metadata.create_topics(
        [
            NewTopic(name="a", num_partitions=4),
            NewTopic(name="b", replication_factor=2),
            NewTopic(name="c", assignments={0: (stateless,)}),
        ]
    )
    [grown] = await metadata.create_partitions(
        [NewPartitions(name="t", total_count=2, assignments={1: (stateless,)})]
    )
    [moved] = await metadata.reassign({("t", 0): (1, stateless)})

    assert {each.replicas for each in spread.topic.partitions} == {(1,)}
    assert not is_coordinated(spread.topic.configs)
    assert "with 1 live brokers that have a disk" in too_many.message
    for refused in (assigned, grown, moved.error):
        assert refused.reason is ErrorReason.INVALID_REPLICATION_FACTOR
        assert f"[{stateless}] are stateless" in refused.message


async def test_topics_are_coordinated_by_default_if_all_brokers_are_stateless(metadata):
    await register_stateless(metadata)
    configs = [
        {},
        {"diskless.enable": "true"},
        {"diskless.enable": "false"},
        {"diskless.enable": "true", "diskless.mode": "leader"},
    ]

    plain, diskless, *refused = await metadata.create_topics(
        [NewTopic(name=f"t{n}", replication_factor=3, configs=c) for n, c in enumerate(configs)]
    )

    assert is_coordinated(plain.topic.configs)
    assert is_coordinated(diskless.topic.configs)
    assert [declared_configs(each.topic.configs) for each in (plain, diskless)] == configs[:2]
    keys = ("diskless.enable", "diskless.mode")
    for key, each in zip(keys, refused, strict=True):
        assert each.reason is ErrorReason.INVALID_CONFIGURATION
        assert each.message.startswith(key)
        assert "add a broker with a disk" in each.message
    [again] = await metadata.create_topics([NewTopic(name="t0", configs=configs[-1])])
    assert again.reason is ErrorReason.TOPIC_ALREADY_EXISTS


async def test_what_kafka_accepts_for_a_plain_topic_reads_back_and_changes_nothing(metadata):
    await register_stateless(metadata)
    unused = {
        "remote.storage.enable": "false",
        "remote.log.copy.disable": "true",
        "unclean.leader.election.enable": "TRUE",
    }
    declared = unused | {"retention.ms": "1", "local.retention.ms": "2"}

    async def delete(*keys):
        changes = [
            ConfigChange(key=key, value=None, operation=ConfigOperation.DELETE) for key in keys
        ]
        await metadata.alter_configs(ConfigResource.TOPIC, "t", changes)

    async def assert_stored(expected):
        stored = (await stored_topic(metadata)).configs
        assert (declared_configs(stored), declared_factor(stored)) == (expected, 3)
        assert [is_true(stored, key) for key in unused] == [True, False, False]

    [created] = await metadata.create_topics(
        [NewTopic(name="t", replication_factor=3, configs=declared)]
    )
    assert created.reason is None
    await assert_stored(declared)
    # AlterConfigs deletes every stored key that it omits.
    await delete(*created.topic.configs)
    await assert_stored({})
    await configure(metadata, unused | {"remote.log.delete.on.disable": "true"})
    await delete("remote.log.delete.on.disable")
    await assert_stored(unused)
    await delete("remote.log.copy.disable", "unclean.leader.election.enable")
    await configure(metadata, {"remote.storage.enable": "true"})
    await assert_stored({"remote.storage.enable": "true"})


@pytest.mark.parametrize(("default", "kept"), [("1", None), ("3", 3)])
async def test_a_coordinated_topic_keeps_its_replication_factor(metadata, default, kept):
    broker_id, defaults = (
        await metadata.allocate_broker_id(),
        {"default.replication.factor": default},
    )
    await register(metadata, broker_id, features=STATELESS_FEATURES, topic_defaults=defaults)
    shapes = (
        {},
        {"replication_factor": 1},
        {"replication_factor": 5},
        {"assignments": {0: (broker_id,)}},
    )
    await metadata.create_topics([NewTopic(name=f"t{n}", **each) for n, each in enumerate(shapes)])

    grown = await metadata.create_partitions(
        [NewPartitions(name=f"t{n}", total_count=2) for n in range(len(shapes))]
    )

    assert [declared_factor(each.topic.configs) for each in grown] == [kept, 1, 5, 1]


async def test_an_outage_of_the_brokers_with_a_disk_does_not_change_the_default(metadata):
    await register_stateless(metadata)
    await register(metadata, 1)
    await stop(metadata, 1)
    assert len(await broker_epochs(metadata)) == 2

    [result] = await metadata.create_topics([NewTopic(name="t")])

    assert result.reason is ErrorReason.INVALID_REPLICATION_FACTOR
    assert "diskless.mode=coordinator" in result.message
