"""Client for inspecting and administering the cluster metadata."""

# Lets `inspect.signature` read annotations whose names only type checkers import.
from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from itertools import starmap
from typing import TYPE_CHECKING, Self

from aquifer_core.cluster_metadata.topology import (
    ConfigChange,
    ConfigOperation,
    NewPartitions,
    NewTopic,
)
from aquifer_core.config.declared import operator_configs
from aquifer_core.errors import AquiferError, ErrorReason, RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import Channel, connect
from aquifer_rpc.convert.cluster import update_from_pb

from aquifer_client.cluster_values import ClusterSnapshot, TopicResult, result_view, snapshot_view
from aquifer_client.services.metadata import ConfigResource, MetadataServiceClient

if TYPE_CHECKING:
    from aquifer_rpc.settings import GrpcClientSettings


class ClusterMetadataClient:
    """Client of the cluster metadata; an async context manager.

    Broker-only RPCs (leases, ISR changes, producer ids) are not exposed. Every method raises
    `UnavailableError` if no metadata service responds.
    """

    def __init__(self, channel: Channel) -> None:
        """Takes ownership of the channel."""
        self._service = MetadataServiceClient(channel)

    @classmethod
    def connect(
        cls, endpoints: str | Sequence[str], *, settings: GrpcClientSettings | None = None
    ) -> Self:
        """A client of the metadata services at `host:port`, several as a list or separated by commas."""
        return cls(connect(endpoints, settings=settings))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the channel; idempotent."""
        await self._service.channel.close()

    async def snapshot(self) -> ClusterSnapshot:
        """The current state of the cluster."""
        return snapshot_view(update_from_pb(await self._service.snapshot_message()))

    async def create_topics(
        self, topics: Sequence[NewTopic], *, validate_only: bool = False
    ) -> list[TopicResult]:
        """Creates topics and returns results in order. Not retried, because it is not idempotent."""
        results = await self._service.create_topics(topics, validate_only=validate_only)
        return list(map(result_view, results))

    async def delete_topics(
        self, names: Collection[str] = (), topic_ids: Collection[KafkaUuid] = ()
    ) -> list[TopicResult]:
        """Deletes topics and returns results for names, then ids. The manager deletes remote data
        later. Not retried.
        """
        return list(map(result_view, await self._service.delete_topics(names, topic_ids)))

    async def create_partitions(
        self, total_counts: Mapping[str, int], *, validate_only: bool = False
    ) -> list[TopicResult]:
        """Adds partitions to topics (name -> new total). Not retried."""
        topics = (
            NewPartitions(name=name, total_count=total) for name, total in total_counts.items()
        )
        results = await self._service.create_partitions(topics, validate_only=validate_only)
        return list(map(result_view, results))

    async def alter_configs(
        self,
        resource: ConfigResource,
        name: str,
        changes: Mapping[str, str | None],
        *,
        validate_only: bool = False,
    ) -> dict[str, str]:
        """Atomically sets configs, or resets those given as None. Idempotent.

        Args:
            resource: the resource type.
            name: topic name, or broker id; empty for the default of all brokers.
            changes: setting -> value.
            validate_only: check only.

        Returns:
            The explicitly set configs after the change.

        Raises:
            RemoteResourceNotFoundError: no such topic.
            InvalidConfigurationError: a setting or value is invalid.
        """
        configs = await self._service.alter_configs(
            resource, name, starmap(_config_change, changes.items()), validate_only=validate_only
        )
        if not configs.omitted:
            return configs.values
        # The configs were too large for the response, so read them from a snapshot.
        try:
            in_snapshot = await self._configs_in_snapshot(resource, name)
        except AquiferError as error:
            if validate_only:
                raise
            text = f"the configs were changed, but could not be read back: {error.message}"
            raise type(error)(text, reason=error.reason, metadata=error.metadata) from error
        # The changes are applied again, because after `validate_only` the snapshot lacks them.
        after = {**in_snapshot, **changes, **configs.values}
        return {key: value for key, value in after.items() if value is not None}

    async def describe_configs(self, resource: ConfigResource, name: str) -> dict[str, str]:
        """Returns the explicitly set configs, without defaults or the tiering that `diskless.enable` implies.

        Configs that are too large for the response are read from a snapshot of the cluster.

        Raises:
            RemoteResourceNotFoundError: no such topic.
        """
        configs = await self._service.describe_configs(resource, name)
        if configs.omitted:
            return dict(await self._configs_in_snapshot(resource, name))
        return configs.values

    async def _configs_in_snapshot(self, resource: ConfigResource, name: str) -> Mapping[str, str]:
        """Returns the explicitly set configs of a topic or broker from a snapshot of the cluster.

        Release 0.2.0 could store configs that are too large for an ordinary response. Only the
        stream that delivers snapshots can carry such configs.
        """
        snapshot = await self.snapshot()
        if resource != ConfigResource.TOPIC:
            return snapshot.broker_configs.get(name, {})
        for topic in snapshot.topics:
            if topic.name == name:
                return operator_configs(topic.configs)
        raise RemoteResourceNotFoundError(
            f"topic {name!r} does not exist",
            reason=ErrorReason.TOPIC_NOT_FOUND,
            metadata={"topic": name},
        )

    async def list_groups(self) -> list[str]:
        """Consumer groups that have offsets, sorted."""
        return await self._service.groups_with_offsets()

    async def fetch_offsets(self, group_id: str) -> dict[tuple[str, int], int]:
        """(topic, partition) -> next offset to read, of everything the group has committed."""
        offsets = await self._service.committed_offsets(group_id)
        return {(offset.topic, offset.partition): offset.offset for offset in offsets}


def _config_change(key: str, value: str | None) -> ConfigChange:
    operation = ConfigOperation.DELETE if value is None else ConfigOperation.SET
    return ConfigChange(key=key, value=value, operation=operation)
