"""Sends the command's requests to a Kafka cluster, and turns error codes into errors with remedies.

A call about several topics, partitions or groups returns `Results`: a dict with a value or an
`AquiferError` for each key.
"""

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from uuid import UUID

from aquifer_client.kafka import reads
from aquifer_client.kafka.brokers import CLIENT_ID, Address, UnreachableError, address_text
from aquifer_client.kafka.reads import BROKER_RESOURCE, TOPIC_RESOURCE, KafkaPartition
from aquifer_client.kafka.router import AskAbout, Results, Router, RouterLimits
from aquifer_core.cluster_metadata.topology import INTER_BROKER_ENDPOINT
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    PreconditionError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.text.escaping import shortened
from confluent_kafka import KafkaError

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.kafka.failures import extended, refusal, whole
from aquifer_admin.kafka.settings import ClientSettings, Security
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot

if TYPE_CHECKING:
    from aquifer_client.kafka.wire import Connections
    from kio.schema.errors import ErrorCode


type PartitionKey = tuple[str, int]

_LIMITS: Final = RouterLimits(max_tried_at_once=3, max_brokers_at_once=16)
_NEW_TOPIC_S: Final = 1.0
"""Brokers learn of a topic shortly after its creation is confirmed."""
_NO_TOPIC: Final = (KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.TOPIC_EXCEPTION)


class ListedOffset(NamedTuple):
    """An answer of ListOffsets. Only a search by time has a timestamp."""

    offset: int
    timestamp_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Topic:
    """A topic, with the leader's id for each partition number; -1 for none."""

    name: str
    topic_id: UUID | None
    leaders: Mapping[int, int]

    def partitions(self, wanted: Collection[int] | None = None) -> list[PartitionKey]:
        """The wanted partitions, or all, in order.

        Raises:
            RemoteResourceNotFoundError: one does not exist.
        """
        if missing := set(wanted or ()) - self.leaders.keys():
            raise RemoteResourceNotFoundError(
                f"topic {self.name!r} has no partition {min(missing)}; it has {len(self.leaders)}, numbered from 0",
                reason=ErrorReason.PARTITION_NOT_FOUND,
            )
        return [(self.name, number) for number in sorted(set(wanted or self.leaders))]


class KafkaCluster(Router):
    """A connection to the brokers behind one listener. Get it from `connect`.

    Args:
        seeds: the addresses to try first.
        hint: the remedy in the error for a topic that does not exist.
    """

    def __init__(
        self,
        connections: Connections[Security],
        seeds: Sequence[Address],
        timeout_s: float,
        hint: str,
    ) -> None:
        super().__init__(connections.ask, seeds, timeout_s, _LIMITS)
        self._security = connections.security
        self._missing_topic_hint = hint

    def client_properties(self) -> dict[str, Any]:
        """Returns the properties that a librdkafka client needs to reach the same brokers."""
        # The first address is normally that of the broker that answered last.
        servers = dict.fromkeys((*self.addresses()[:1], *self.brokers.values()))
        return self._security.librdkafka() | {
            "bootstrap.servers": ",".join(map(address_text, servers)),
            "allow.auto.create.topics": False,
            "client.id": CLIENT_ID,
        }

    async def topics(self, names: Iterable[str]) -> Results[str, Topic]:
        """Describes topics, each with its result or error. It does not retry."""
        response = await self.describe(sorted(set(names)))
        return {topic.name or "": self._topic(topic) for topic in response.topics}

    async def topic(self, name: str) -> Topic:
        """Describes one topic, and retries while it is unavailable.

        A topic that is not found is looked up once more after a pause, because it may just have
        been created.

        Raises:
            RemoteResourceNotFoundError: the topic does not exist.
        """
        found = await self.retrying([name], self.topics)
        if isinstance(found[name], RemoteResourceNotFoundError):
            await asyncio.sleep(_NEW_TOPIC_S)
            found = await self.retrying([name], self.topics)
        return whole(found)[name]

    async def topic_configs(self, name: str, *keys: str) -> dict[str, str]:
        """Some configs of a topic; none if the user may not read them."""
        [result] = await reads.describe_configs(self.ask_any, TOPIC_RESOURCE, [name], keys)
        return {config.name: config.value for config in result.configs if config.value}

    async def broker_configs(self, broker_ids: Collection[int]) -> Results[int, dict[str, str]]:
        """Returns the effective configs, or an error, of each live broker among `broker_ids`.

        Configs without a value are left out. A key whose value Kafka hides, as it does for any key
        that it does not know, has the empty string.
        """

        async def ask(broker_id: int) -> dict[str, str] | AquiferError:
            ask_broker = partial(self.ask, self.brokers[broker_id])
            try:
                [result] = await reads.describe_configs(
                    ask_broker, BROKER_RESOURCE, [str(broker_id)]
                )
            except AquiferError as error:
                return error
            if result.error_code:
                return refusal(f"the configs of broker {broker_id}", result.error_code)
            shown = (config for config in result.configs if config.value or config.is_sensitive)
            return {config.name: config.value or "" for config in shown}

        live = sorted(self.brokers.keys() & set(broker_ids))
        return dict(zip(live, await in_parallel(map(ask, live)), strict=True))

    async def offsets(
        self, partitions: Collection[PartitionKey], timestamp_ms: int, *, committed: bool = False
    ) -> Results[PartitionKey, int]:
        """Returns each partition's offset for `timestamp_ms`, or its error.

        Args:
            timestamp_ms: `EARLIEST`, `LATEST`, or a time. For a time, the result is the first
                offset at or after it, or -1 if there is none.
            committed: the log ends at the last stable offset instead of the high watermark.
        """
        listed = await self.listed_offsets(partitions, timestamp_ms, committed=committed)
        return {
            key: answer if isinstance(answer, AquiferError) else answer.offset
            for key, answer in listed.items()
        }

    async def listed_offsets(
        self, partitions: Collection[PartitionKey], timestamp_ms: int, *, committed: bool = False
    ) -> Results[PartitionKey, ListedOffset]:
        """Sends ListOffsets to the leaders, and returns each partition's offset and timestamp, or error.

        `timestamp_ms` is `EARLIEST`, `LATEST` or a time. With `committed`, the log ends at the last
        stable offset.
        """

        async def ask(
            leader: Address, leader_partitions: list[PartitionKey]
        ) -> Results[PartitionKey, ListedOffset]:
            wanted = [KafkaPartition(*key) for key in sorted(leader_partitions)]
            rows = await reads.list_offsets(
                partial(self.ask, leader), wanted, timestamp_ms, committed=committed
            )
            return dict(
                _outcome(partition, row.error_code, ListedOffset(row.offset, row.timestamp))
                for partition, row in rows.items()
            )

        return await self.at_leaders(partitions, ask)

    async def epoch_ends(self, epochs: Mapping[PartitionKey, int]) -> Results[PartitionKey, int]:
        """Returns the offset at which each partition's given leader epoch ends in the leader's log.

        If the log lacks that epoch, it is the end of the last epoch before it. It is -1 if unknown.
        """

        async def ask(
            leader: Address, leader_partitions: list[PartitionKey]
        ) -> Results[PartitionKey, int]:
            wanted = {KafkaPartition(*key): epochs[key] for key in sorted(leader_partitions)}
            rows = await reads.epoch_ends(partial(self.ask, leader), wanted)
            return dict(
                _outcome(partition, row.error_code, int(row.end_offset))
                for partition, row in rows.items()
            )

        return await self.at_leaders(epochs, ask)

    async def at_leaders[V](
        self, partitions: Collection[PartitionKey], ask: AskAbout[PartitionKey, V]
    ) -> Results[PartitionKey, V]:
        """Calls `ask` with each leader and its partitions, and retries like `retrying`."""
        return await self.routed(partitions, self._leaders, ask)

    async def at_coordinators[V](
        self, groups: Collection[str], ask: AskAbout[str, V]
    ) -> Results[str, V]:
        """Calls `ask` with each coordinator and its groups, and retries like `retrying`."""
        return await self.routed(groups, self._coordinators, ask)

    async def _leaders(self, partitions: list[PartitionKey]) -> Results[PartitionKey, Address]:
        """Returns the address of each partition's leader, or the error that prevents finding it."""
        topics = await self.topics(name for name, _ in partitions)

        def leader(name: str, number: int) -> Address | AquiferError:
            if isinstance(topic := topics[name], AquiferError):
                return topic
            leader_id = topic.leaders.get(number, -1)
            return self.brokers.get(leader_id) or UnavailableError(
                f"{name}-{number} has no leader; see `aquifer status`"
            )

        return {key: leader(*key) for key in partitions}

    async def _coordinators(self, groups: list[str]) -> Results[str, Address]:
        """Returns the address of each group's coordinator, or the error that prevents finding it."""
        response = await self.ask_any("find_coordinator", coordinator_keys=tuple(groups))
        return {
            answer.key: (
                refusal(group_subject(answer.key), answer.error_code, answer.error_message)
                if answer.error_code
                else (answer.host, answer.port)
            )
            for answer in response.coordinators
        }

    def _topic(self, described: Any) -> Topic | AquiferError:
        """Converts a topic of a Metadata response, or returns the error for its error code."""
        subject = f"topic {shortened(described.name)!r}"
        if described.error_code in _NO_TOPIC:
            return RemoteResourceNotFoundError(
                f"{subject} does not exist; {self._missing_topic_hint}",
                reason=ErrorReason.TOPIC_NOT_FOUND,
                metadata={"topic": shortened(described.name)},
            )
        if described.error_code:
            return refusal(subject, described.error_code)
        leaders = {row.partition_index: row.leader_id for row in described.partitions}
        return Topic(name=described.name, topic_id=described.topic_id, leaders=leaders)


@asynccontextmanager
async def connect(
    session: Session, settings: ClientSettings, snapshot: Snapshot | None = None
) -> AsyncIterator[KafkaCluster]:
    """Yields a connection to the bootstrap brokers in `settings`, or else to the broker nodes.

    The broker nodes' addresses come from the metadata service. Their listeners are tried in turn,
    and the first that can be reached is used.

    Args:
        snapshot: recent metadata of the broker nodes, to save reading it again.

    Raises:
        AquiferError: no broker answers, or a broker of another cluster does.
    """
    from aquifer_client.kafka.wire import Connections  # noqa: PLC0415

    options = session.options
    # Listener name -> addresses. The listener of the bootstrap brokers has no known name.
    listeners = {"": list(settings.bootstrap)}
    cluster_id = None  # The id that the brokers must have; None accepts any cluster.
    hint = "check the name, or create the topic first"
    if not settings.bootstrap:
        snapshot = snapshot or await _snapshot(session)
        listeners, cluster_id = _listeners(snapshot), snapshot.cluster_id
        hint = "see `aquifer topics list` and `aquifer topics create TOPIC`, or pass --bootstrap for Apache Kafka"
    unreachable: list[AquiferError] = []
    for listener, seeds in listeners.items():
        security = Security(settings.security, options.tls, listener)
        connections = Connections(security, options.timeout_s)
        try:
            cluster = KafkaCluster(connections, seeds, options.timeout_s, hint)
            try:
                await cluster.topics(())  # loads the brokers and the cluster id
            except UnreachableError as error:
                unreachable.append(error)
                continue
            if cluster_id not in (None, cluster.cluster_id):
                raise PreconditionError(
                    f"the metadata service has cluster {cluster_id}, but its brokers' addresses lead to cluster"
                    f" {cluster.cluster_id}; check advertised.listeners, or pass --bootstrap",
                    reason=ErrorReason.INVALID_CONFIGURATION,
                )
            yield cluster
            return
        finally:
            await connections.close()
    raise unreachable[0]


def by_topic(partitions: Iterable[PartitionKey]) -> dict[str, list[int]]:
    """Partition numbers by topic, both in order."""
    found: dict[str, list[int]] = {}
    for name, number in sorted(partitions):
        found.setdefault(name, []).append(number)
    return found


def group_subject(group: str) -> str:
    """A group as errors name it."""
    return f"group {shortened(group)!r}"


def _outcome[V](
    partition: KafkaPartition, code: ErrorCode, value: V
) -> tuple[PartitionKey, V | AquiferError]:
    """Pairs a partition's key with the value from its row of a response, or with the error for the row's code."""
    name, number = partition.topic, partition.number
    return (name, number), refusal(f"{name}-{number}", code) if code else value


async def _snapshot(session: Session) -> Snapshot:
    try:
        return await session.metadata.snapshot(allow_read_replica=True)
    except AquiferError as error:
        raise extended(error, "with --bootstrap the service is not needed") from error


def _listeners(snapshot: Snapshot) -> dict[str, list[Address]]:
    """Returns the addresses of the live broker nodes by listener name, in the order to try them.

    A listener that brokers also use among themselves comes last. Within a listener, a broker comes
    last if it reports `differences` from the other brokers.

    Raises:
        UnavailableError: no broker node is running.
    """
    found: dict[str, list[Address]] = {}
    internal = set()
    live = (broker for broker in snapshot.brokers if broker.alive)
    for broker in sorted(live, key=lambda broker: bool(broker.differences)):
        endpoints = {
            endpoint.listener: (endpoint.host, endpoint.port) for endpoint in broker.endpoints
        }
        inter_broker = endpoints.pop(INTER_BROKER_ENDPOINT, None)
        for listener, address in endpoints.items():
            found.setdefault(listener, []).append(address)
            if address == inter_broker:
                internal.add(listener)
    if not found:
        raise UnavailableError(
            "no broker node is running; start one, or pass --bootstrap for Apache Kafka",
            reason=ErrorReason.PEER_UNAVAILABLE,
        )
    internal_last = sorted(found, key=lambda listener: listener in internal)
    return {listener: found[listener] for listener in internal_last}
