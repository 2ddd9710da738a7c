"""Configs of topics, brokers and groups."""

import pytest
from aquifer_broker.cluster.ports import ConfigResource
from aquifer_core.cluster_metadata.topology import ConfigChange, ConfigOperation, NewTopic
from aquifer_core.config.declared import declared_configs
from aquifer_core.errors import (
    ErrorReason,
    InvalidConfigurationError,
    InvalidRequestError,
    RemoteResourceNotFoundError,
)
from fixtures.broker.cluster_steps import (
    configure,
    create,
    refused,
    register,
    snapshot,
    stored_topic,
)

LEADER_BASED = {"diskless.enable": "true", "diskless.mode": "leader"}


async def altered(metadata, operation, key, value=None):
    change = ConfigChange(key=key, value=value, operation=ConfigOperation[operation])
    await metadata.alter_configs(ConfigResource.TOPIC, "t", [change])
    return (await stored_topic(metadata)).configs


async def test_a_list_starts_from_the_brokers_default_and_every_operation_is_idempotent(metadata):
    await register(metadata, 1, topic_defaults={"log.cleanup.policy": "compact"})
    await create(metadata, (1,))
    key = "cleanup.policy"
    for operation, value, expected in (
        ("APPEND", "delete", {key: "compact,delete"}),
        ("SUBTRACT", "compact", {key: "delete"}),
        ("SET", "compact", {key: "compact"}),
        ("DELETE", None, {}),
    ):
        for _ in range(2):
            assert await altered(metadata, operation, key, value) == expected


async def test_an_invalid_change_fails_as_a_whole(metadata):
    with refused(RemoteResourceNotFoundError, ErrorReason.TOPIC_NOT_FOUND):
        await configure(metadata, {"retention.ms": "5"})
    await register(metadata, 1)
    await create(metadata, (1,))
    for invalid in (
        {"no.such.key": "1"},
        {"segment.bytes": "big"},
        {"segment.bytes": None},
        {"remote.storage.enable": "true", "cleanup.policy": "compact"},
    ):
        for validate_only in (True, False):
            with pytest.raises(InvalidConfigurationError):
                await configure(
                    metadata, {"retention.ms": "5", **invalid}, validate_only=validate_only
                )
    with pytest.raises(InvalidConfigurationError):
        await altered(metadata, "APPEND", "retention.ms", "5")
    assert (await stored_topic(metadata)).configs == {}


async def test_topic_configs_must_suit_the_defaults_of_every_broker(metadata):
    await register(metadata, 1, 2, topic_defaults={})
    await configure(metadata, {"log.cleanup.policy": "compact"}, ConfigResource.BROKER, "2")
    tiered = {"remote.storage.enable": "true"}
    [result] = await metadata.create_topics([NewTopic(name="t", configs=tiered)])
    assert result.reason is ErrorReason.INVALID_CONFIGURATION
    await create(metadata, (1,))
    with pytest.raises(InvalidConfigurationError, match="broker 2"):
        await configure(metadata, tiered)


async def test_a_topic_that_is_or_was_diskless_stays_tiered(metadata):
    await register(metadata, 1)
    topic = await create(metadata, (1,), configs=LEADER_BASED)
    assert topic.configs == LEADER_BASED | {"remote.storage.enable": "true"}
    await altered(metadata, "DELETE", "diskless.enable")
    with pytest.raises(InvalidConfigurationError, match="was diskless"):
        await configure(
            metadata, {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
        )


async def test_declared_tiering_is_told_from_implied_tiering(metadata):
    tiered, diskless = {"remote.storage.enable": "true"}, LEADER_BASED
    await register(metadata, 1)
    await create(metadata, (1,), configs=tiered)

    async def declared():
        [topic] = (await snapshot(metadata)).topics
        # Earlier releases and the database's own queries read this key.
        assert topic.configs["remote.storage.enable"] == "true"
        return declared_configs(topic.configs)

    await configure(metadata, diskless)
    assert await declared() == tiered | diskless
    await altered(metadata, "DELETE", "remote.storage.enable")
    assert await declared() == diskless
    for key in LEADER_BASED:
        await altered(metadata, "DELETE", key)
    assert await declared() == {}
    await configure(metadata, tiered)
    assert await declared() == tiered


async def test_broker_configs_are_kept_for_one_broker_for_all_and_for_groups(metadata):
    names = ("", "1", "group/g")
    for name in names:
        await configure(metadata, {"key": name}, ConfigResource.BROKER, name)
        await configure(metadata, {"key": "x"}, ConfigResource.BROKER, name, validate_only=True)
    with pytest.raises(InvalidRequestError):
        await configure(metadata, {"key": "x"}, ConfigResource.BROKER, "one")
    assert (await snapshot(metadata)).broker_configs == {name: {"key": name} for name in names}

    deletion = ConfigChange(key="key", value=None, operation=ConfigOperation.DELETE)
    await metadata.alter_configs(ConfigResource.BROKER, "1", [deletion])
    assert (await snapshot(metadata)).broker_configs["1"] == {}
