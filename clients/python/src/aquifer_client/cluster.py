"""Client for inspecting and administering the cluster metadata."""

# Lets `inspect.signature` read annotations whose names only type checkers import.
from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Self

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_core.config.declared import operator_configs
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    InternalError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import Channel, connect
from aquifer_rpc.client.calls import call_stream, call_unary
from aquifer_rpc.cluster_parts import watch_request, whole_changes
from aquifer_rpc.group_pages import read_group_ids, read_offsets

from aquifer_client.cluster_values import (
    ClusterSnapshot,
    ConfigResource,
    NewTopic,
    TopicResult,
    new_topic_to_pb,
    snapshot_from_pb,
    topic_result_from_pb,
)

if TYPE_CHECKING:
    from aquifer_rpc.settings import GrpcClientSettings


class ClusterMetadataClient:
    """Client of the cluster metadata; an async context manager.

    Broker-only RPCs (leases, ISR changes, producer ids) are not exposed. Every method raises
    `UnavailableError` if no metadata service responds.
    """

    def __init__(self, channel: Channel) -> None:
        """Takes ownership of the channel."""
        self._channel = channel
        self._stub = ClusterMetadataServiceStub(channel)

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
        await self._channel.close()

    async def snapshot(self) -> ClusterSnapshot:
        """The current state of the cluster."""
        answers = call_stream(self._stub.WatchClusterMetadata, watch_request())
        async with aclosing(whole_changes(answers)) as changes:
            async for answer in changes:
                if answer.WhichOneof("change") == "snapshot":
                    return snapshot_from_pb(answer.version, answer.snapshot)
        raise InternalError("the watch of the cluster ended without a snapshot")

    async def create_topics(
        self, topics: Sequence[NewTopic], *, validate_only: bool = False
    ) -> list[TopicResult]:
        """Creates topics and returns results in order. Not retried, because it is not idempotent."""
        request = pb.CreateTopicsRequest(
            topics=map(new_topic_to_pb, topics), validate_only=validate_only
        )
        await self._channel.until_connected()
        answer = await call_unary(self._stub.CreateTopics, request, retry=False)
        return list(map(topic_result_from_pb, answer.results))

    async def delete_topics(
        self, names: Collection[str] = (), topic_ids: Collection[KafkaUuid] = ()
    ) -> list[TopicResult]:
        """Deletes topics and returns results for names, then ids. The manager deletes remote data
        later. Not retried.
        """
        request = pb.DeleteTopicsRequest(names=names, topic_ids=map(str, topic_ids))
        await self._channel.until_connected()
        answer = await call_unary(self._stub.DeleteTopics, request, retry=False)
        return list(map(topic_result_from_pb, answer.results))

    async def create_partitions(
        self, total_counts: Mapping[str, int], *, validate_only: bool = False
    ) -> list[TopicResult]:
        """Adds partitions to topics (name -> new total). Not retried."""
        request = pb.CreatePartitionsRequest(
            topics=[
                pb.NewPartitions(name=name, total_count=count)
                for name, count in total_counts.items()
            ],
            validate_only=validate_only,
        )
        await self._channel.until_connected()
        answer = await call_unary(self._stub.CreatePartitions, request, retry=False)
        return list(map(topic_result_from_pb, answer.results))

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
        request = pb.AlterConfigsRequest(
            resource_type=pb.ConfigResourceType.ValueType(resource),
            resource_name=name,
            changes=[
                pb.ConfigChange(
                    key=key,
                    value=value,
                    operation=(
                        pb.CONFIG_OPERATION_DELETE if value is None else pb.CONFIG_OPERATION_SET
                    ),
                )
                for key, value in changes.items()
            ],
            validate_only=validate_only,
        )
        answer = await call_unary(self._stub.AlterConfigs, request)
        if not answer.omitted_configs:
            return dict(answer.configs)
        try:
            stored = await self._configs_in_snapshot(resource, name)
        except AquiferError as error:
            if validate_only:
                raise
            text = f"the configs were changed, but could not be read back: {error.message}"
            raise type(error)(text, reason=error.reason, metadata=error.metadata) from error
        after = {**stored, **changes, **answer.configs}
        return {key: value for key, value in after.items() if value is not None}

    async def describe_configs(self, resource: ConfigResource, name: str) -> dict[str, str]:
        """Explicitly set values, without defaults or the tiering that `diskless.enable` implies.

        Raises:
            RemoteResourceNotFoundError: no such topic.
        """
        request = pb.DescribeConfigsRequest(
            resource_type=pb.ConfigResourceType.ValueType(resource),
            resource_name=name,
            accepts_omissions=True,
        )
        answer = await call_unary(self._stub.DescribeConfigs, request)
        if answer.omitted_configs:
            return dict(await self._configs_in_snapshot(resource, name))
        return dict(answer.configs)

    async def _configs_in_snapshot(self, resource: ConfigResource, name: str) -> Mapping[str, str]:
        """Reads configs from a snapshot.

        Stored by 0.2.0: configs beyond one message's size, which only the watch can carry.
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
        return await read_group_ids(self._stub)

    async def fetch_offsets(self, group_id: str) -> dict[tuple[str, int], int]:
        """(topic, partition) -> next offset to read, of everything the group has committed."""
        offsets = await read_offsets(self._stub, group_id)
        return {(offset.topic, offset.partition): offset.offset for offset in offsets}
