"""Reads a link's source through Kafka's protocol. It can send no request that changes anything there."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final, NamedTuple, TypeVar
from uuid import UUID

from aquifer_client._kafka.brokers import Address, UnreachableError, UnsupportedError, address_text
from aquifer_client._kafka.login import check_portable
from aquifer_client.kafka_security import security_arguments
from aquifer_core.cluster_metadata._links import OTHER_WAY
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    PermissionDeniedError,
    PreconditionError,
    UnavailableError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.text.escaping import shortened

from aquifer_manager.domain.links.configs import LinkedConfigs, SourceConfig

T = TypeVar("T")

FETCH_BYTES: Final = 4 << 20

_READING: Final = frozenset(
    {
        *("metadata", "list_offsets", "offset_for_leader_epoch", "fetch", "describe_configs"),
        *("describe_producers", "list_groups", "offset_fetch", "describe_acls"),
        *("describe_client_quotas", "describe_user_scram_credentials"),
        *("describe_groups", "consumer_group_describe"),
    }
)
_CONNECT_TIMEOUT_S: Final = 10.0
_TOPIC_RESOURCE: Final = 2
_BROKER_RESOURCE: Final = 4
_SET_ON_TOPIC: Final = 1
_NEWEST, _EARLIEST, _LATEST = -3, -2, -1
_UNCOMMITTED, _COMMITTED = 0, 1
_OFFSET_OUT_OF_RANGE: Final = 1
_TOPICS_PER_REQUEST: Final = 100
_PARTITIONS_PER_REQUEST: Final = 1_000
_RIGHTS: Final = {
    "Fetch": "Read on the topic",
    "DescribeProducers": "Read on the topic",
    "DescribeConfigs": "DescribeConfigs on the topic",
    "DescribeConfigs of a broker": "DescribeConfigs on the cluster",
    "DescribeAcls": "Describe on the cluster",
    "DescribeClientQuotas": "DescribeConfigs on the cluster",
}


class SourcePartition(NamedTuple):
    """A partition of the source, with its leader if it has one."""

    topic: str
    topic_id: UUID
    number: int
    leader: Address | None
    leader_epoch: int


class SourceLog(NamedTuple):
    """A partition's offsets, as its leader has listed them."""

    partition: SourcePartition
    start: int
    stable: int
    end: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceTopic:
    """A topic of the source. `topic_id` is empty if the source has no ids."""

    name: str
    topic_id: str
    is_internal: bool
    replication_factor: int
    partitions: Sequence[SourcePartition]


class Login:
    """Kafka's client security properties, ready for connections. Raises `InvalidConfigurationError` for invalid ones."""

    def __init__(self, properties: Mapping[str, str]) -> None:
        check_portable(properties)
        self.aiokafka: dict[str, Any] = security_arguments(properties)
        self.protocol: str = self.aiokafka["security_protocol"]


class Source:
    """Connections to the source. A broker answers one connection in order, so concurrent readers each need their own.

    Methods raise `AquiferError`. Only an `UnavailableError` may pass by itself.
    """

    def __init__(
        self, login: Login, bootstrap: Iterable[Address], cluster_id: str, timeout_s: float
    ) -> None:
        # Imported on use: kio would slow down the start of every manager.
        from aquifer_client._kafka.wire import Connections  # noqa: PLC0415

        self.brokers: dict[int, Address] = {}
        self._connections = Connections(
            login,
            timeout_s,
            _CONNECT_TIMEOUT_S if timeout_s > _CONNECT_TIMEOUT_S else None,
            address_option="`aquifer link alter LINK --source HOST:PORT`",
            if_silent="check that the managers can reach it",
            has_login_options=False,
        )
        self._bootstrap = list(bootstrap)
        self._cluster_id = cluster_id
        self._responsive: Address | None = None

    async def close(self) -> None:
        """Closes the connections."""
        await self._connections.close()

    async def ask(self, address: Address | None, request: str, **fields: Any) -> Any:
        """Sends a request to a broker. None stands for the one that last described the topics."""
        assert request in _READING
        if (address := address or self._responsive) is None:
            raise UnavailableError("the source has no broker for the request")
        try:
            return await self._connections.ask(address, request, **fields)
        except UnsupportedError as error:
            raise UnsupportedError(f"{error.message}; {OTHER_WAY}") from error

    async def confirm(self, address: Address) -> None:
        """Raises `PreconditionError` if an address that the source advertises leads to another cluster.

        Most requests name topics and groups only by name, so that cluster would answer them.
        """
        await self._metadata_at(address, [])

    async def topics(self, names: Collection[str] | None) -> dict[str, SourceTopic]:
        """Describes the named topics that exist, or all that the link may see."""
        response = await self._metadata(names)
        self.brokers = {broker.node_id: (broker.host, broker.port) for broker in response.brokers}
        return {
            topic.name: SourceTopic(
                name=topic.name,
                topic_id=str(KafkaUuid(topic.topic_id.bytes)) if topic.topic_id else "",
                is_internal=topic.is_internal,
                replication_factor=min(len(row.replica_nodes) for row in topic.partitions),
                partitions=[
                    SourcePartition(
                        topic.name,
                        topic.topic_id,
                        row.partition_index,
                        self.brokers.get(row.leader_id),
                        row.leader_epoch,
                    )
                    for row in sorted(topic.partitions, key=lambda row: row.partition_index)
                ],
            )
            for topic in response.topics
            if topic.partitions
        }

    async def absent(self, names: Collection[str]) -> set[str]:
        """Returns those topics that the source says it lacks. A listing also omits those that the link's user may not describe."""
        topics = (await self._metadata(names)).topics if names else ()
        return {row.name for row in topics if row.error_code.name == "unknown_topic_or_partition"}

    async def configs(self, names: Sequence[str]) -> dict[str, LinkedConfigs | AquiferError]:
        """Reads the effective configs of topics."""
        found: dict[str, LinkedConfigs | AquiferError] = {}
        for start in range(0, len(names), _TOPICS_PER_REQUEST):
            resources = [
                {
                    "resource_type": _TOPIC_RESOURCE,
                    "resource_name": name,
                    "configuration_keys": None,
                }
                for name in names[start : start + _TOPICS_PER_REQUEST]
            ]
            for result in (await self.ask(None, "describe_configs", resources=resources)).results:
                found[result.resource_name] = (
                    refusal("DescribeConfigs", result.error_code)
                    if result.error_code
                    else LinkedConfigs.of(
                        SourceConfig(row.name, row.value, row.config_source == _SET_ON_TOPIC)
                        for row in result.configs
                        if row.value is not None
                    )
                )
        return found

    async def logs(
        self, partitions: Iterable[SourcePartition]
    ) -> dict[SourcePartition, SourceLog | AquiferError]:
        """Lists the offsets of partitions. The end is read last, so it is never below the others."""

        async def ask(
            led: list[SourcePartition],
        ) -> dict[SourcePartition, SourceLog | AquiferError]:
            answers = [
                await self._list_offsets(led, timestamp, isolation)
                for timestamp, isolation in (
                    (_EARLIEST, _UNCOMMITTED),
                    (_LATEST, _COMMITTED),
                    (_LATEST, _UNCOMMITTED),
                )
            ]
            assert led[0].leader is not None
            await self.confirm(led[0].leader)
            found: dict[SourcePartition, SourceLog | AquiferError] = {}
            for partition in led:
                rows = [answer.get((partition.topic, partition.number)) for answer in answers]
                if code := next((row.error_code for row in rows if row and row.error_code), None):
                    found[partition] = refusal("ListOffsets", code)
                elif len(offsets := [row.offset for row in rows if row and row.offset >= 0]) == 3:
                    found[partition] = SourceLog(partition, *offsets)
            return found

        return await _at_leaders(partitions, ask)

    async def transactional_producers(
        self, partitions: Iterable[SourcePartition]
    ) -> dict[SourcePartition, set[int] | AquiferError]:
        """Lists the ids of the producers whose transactions the partitions remember."""

        async def ask(led: list[SourcePartition]) -> dict[SourcePartition, set[int] | AquiferError]:
            topics = [
                {"name": name, "partition_indexes": tuple(partition.number for partition in some)}
                for name, some in _by_topic(led).items()
            ]
            response = await self.ask(led[0].leader, "describe_producers", topics=topics)
            named = {(partition.topic, partition.number): partition for partition in led}
            return {
                named[topic.name, row.partition_index]: refusal("DescribeProducers", row.error_code)
                if row.error_code
                else {
                    producer.producer_id
                    for producer in row.active_producers
                    if max(producer.coordinator_epoch, producer.current_txn_start_offset) >= 0
                }
                for topic in response.topics
                for row in topic.partitions
            }

        return await _at_leaders(partitions, ask)

    async def epoch_end(self, partition: SourcePartition, epoch: int) -> tuple[int, int]:
        """Returns the leader's last epoch up to this one, and its end; -1 for both if the leader does not know."""
        asked = {
            "partition": partition.number,
            "current_leader_epoch": partition.leader_epoch,
            "leader_epoch": epoch,
        }
        response = await self.ask(
            partition.leader,
            "offset_for_leader_epoch",
            replica_id=-1,
            topics=[{"topic": partition.topic, "partitions": [asked]}],
        )
        row = response.topics[0].partitions[0]
        if row.error_code:
            raise refusal("OffsetForLeaderEpoch", row.error_code)
        return row.leader_epoch, row.end_offset

    async def epoch_at(
        self, partition: SourcePartition, offset: int, lowest: int
    ) -> tuple[int, int]:
        """Finds the leader epoch of an offset, which is known to be at least `lowest`, and the epoch's end. It reads no record."""
        low, high, end = max(lowest, 0), max(partition.leader_epoch, 0), LONG_MAX
        while low < high:
            middle = (low + high) // 2
            if (found := (await self.epoch_end(partition, middle))[1]) > offset:
                high, end = middle, found
            else:
                low = middle + 1
        return high, end

    async def newest_offset(self, partition: SourcePartition) -> int:
        """Returns the offset of the record with the highest timestamp; -1 if the partition has no record."""
        rows = await self._list_offsets([partition], _NEWEST, _UNCOMMITTED)
        if (row := rows.get((partition.topic, partition.number))) is None:
            raise UnavailableError("the source omits the partition from its answer to ListOffsets")
        if row.error_code:
            raise refusal("ListOffsets", row.error_code)
        return int(row.offset)

    async def broker_config(self, key: str) -> dict[str, str | None]:
        """Returns a broker's config with its value, or nothing if it is not set. Kafka hides the value of a plugin's key."""
        broker_id, address = min(self.brokers.items())
        resource = {"resource_type": _BROKER_RESOURCE, "resource_name": str(broker_id)}
        resources = [resource | {"configuration_keys": (key,)}]
        [result] = (await self.ask(address, "describe_configs", resources=resources)).results
        if result.error_code:
            raise refusal("DescribeConfigs of a broker", result.error_code)
        return {row.name: row.value for row in result.configs if row.name == key}

    async def fetch(
        self,
        partition: SourcePartition,
        offset: int,
        max_bytes: int = FETCH_BYTES,
        *,
        until: int = 0,
        wait_s: float = 0.5,
    ) -> bytes | None:
        """Fetches decided batches, aborted ones and markers included, from the replica that the leader chooses.

        Returns:
            None if the source has only throttled the link. An empty result comes from a replica whose decided records reach `until`.
        """
        address = partition.leader
        for _ in range(2):
            row, throttle_s = await self._fetch_at(address, partition, offset, max_bytes, wait_s)
            await asyncio.sleep(throttle_s)
            if row is not None and row.records:
                records: bytes = row.records
                return records
            if row is None or row.preferred_read_replica < 0:
                break
            if row.preferred_read_replica not in self.brokers:
                await self.topics(())
            if (address := self.brokers.get(row.preferred_read_replica)) is None:
                break
        if throttle_s:
            return None
        if row is None or row.preferred_read_replica >= 0 or row.last_stable_offset < until:
            raise UnavailableError(f"no replica of the source serves offset {offset}")
        return b""

    async def _fetch_at(
        self,
        address: Address | None,
        partition: SourcePartition,
        offset: int,
        max_bytes: int,
        wait_s: float,
    ) -> tuple[Any, float]:
        """Returns the partition's part of the response, if any, and the time for which the link is throttled."""
        asked = {
            "partition": partition.number,
            "current_leader_epoch": partition.leader_epoch,
            "fetch_offset": offset,
            "partition_max_bytes": max_bytes,
        }
        response = await self.ask(
            address,
            "fetch",
            max_wait=timedelta(seconds=wait_s),
            min_bytes=1,
            max_bytes=max_bytes,
            isolation_level=_COMMITTED,
            topics=[{"topic_id": partition.topic_id, "partitions": [asked]}],
            forgotten_topics_data=(),
        )
        row = next((row for topic in response.responses for row in topic.partitions), None)
        if code := response.error_code or (row and row.error_code):
            raise refusal("Fetch", code)
        return row, response.throttle_time.total_seconds()

    async def _metadata(self, names: Collection[str] | None) -> Any:
        """Asks the broker that answered last. If that fails, all are asked at once, and the first answer counts."""
        topics = None if names is None else [{"name": name, "topic_id": None} for name in names]

        async def ask(address: Address) -> tuple[Address, Any]:
            return address, await self._metadata_at(address, topics)

        last, self._responsive = self._responsive, None
        others = {*self._bootstrap, *self.brokers.values()} - {last}
        failures: list[AquiferError] = []
        for addresses in ([last] if last else [], others):
            tasks = [asyncio.create_task(ask(address)) for address in addresses]
            try:
                for done in asyncio.as_completed(tasks):
                    try:
                        self._responsive, response = await done
                    except AquiferError as error:
                        failures.append(error)
                    else:
                        return response
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
        none = InvalidRequestError("the link has no source; promote its topics with --force")
        raise min(failures, key=lambda error: isinstance(error, UnreachableError), default=none)

    async def _metadata_at(self, address: Address, topics: Sequence[Any] | None) -> Any:
        response = await self.ask(
            address,
            "metadata",
            topics=topics,
            allow_auto_topic_creation=False,
            include_topic_authorized_operations=False,
        )
        if response.cluster_id != self._cluster_id:
            raise PreconditionError(
                f"the broker at {address_text(address)} is of cluster {shortened(str(response.cluster_id))},"
                f" not of {self._cluster_id}; correct the link's --source, or the address that the source advertises",
                reason=ErrorReason.INVALID_CONFIGURATION,
            )
        return response

    async def _list_offsets(
        self, led: Sequence[SourcePartition], timestamp: int, isolation: int
    ) -> dict[tuple[str, int], Any]:
        topics = [
            {
                "name": name,
                "partitions": [
                    {
                        "partition_index": partition.number,
                        "current_leader_epoch": partition.leader_epoch,
                        "timestamp": timestamp,
                    }
                    for partition in some
                ],
            }
            for name, some in _by_topic(led).items()
        ]
        response = await self.ask(
            led[0].leader, "list_offsets", replica_id=-1, isolation_level=isolation, topics=topics
        )
        return {
            (topic.name, row.partition_index): row
            for topic in response.topics
            for row in topic.partitions
        }


def refusal(request: str, code: Any) -> AquiferError:
    """The error for one of Kafka's codes in the response to a request."""
    text = f"the source answers {request} with {code.name.upper()}"
    if code.name.endswith("authorization_failed"):
        right = _RIGHTS.get(request, f"Describe on the {code.name.partition('_')[0]}")
        return PermissionDeniedError(f"{text}; grant the link's user {right}")
    if code.retriable or code == _OFFSET_OUT_OF_RANGE:
        return UnavailableError(text)
    return InvalidRequestError(text)


async def _at_leaders(
    partitions: Iterable[SourcePartition],
    ask: Callable[[list[SourcePartition]], Awaitable[dict[SourcePartition, T | AquiferError]]],
) -> dict[SourcePartition, T | AquiferError]:
    """Calls `ask` with the partitions of each leader. Every partition gets a result or an error."""
    by_leader = defaultdict(list)
    for partition in partitions:
        by_leader[partition.leader].append(partition)

    async def of_leader(led: list[SourcePartition]) -> dict[SourcePartition, T | AquiferError]:
        failed: dict[SourcePartition, T | AquiferError] = dict.fromkeys(
            led, UnavailableError("it has no leader at the source that describes it")
        )
        for start in range(0, len(led) if led[0].leader else 0, _PARTITIONS_PER_REQUEST):
            try:
                failed |= await ask(led[start : start + _PARTITIONS_PER_REQUEST])
            except AquiferError as error:
                return failed | dict.fromkeys(led[start:], error)
        return failed

    results = await asyncio.gather(*map(of_leader, by_leader.values()))
    return {partition: result for some in results for partition, result in some.items()}


def _by_topic(partitions: Iterable[SourcePartition]) -> dict[str, list[SourcePartition]]:
    found = defaultdict(list)
    for partition in partitions:
        found[partition.topic].append(partition)
    return found
