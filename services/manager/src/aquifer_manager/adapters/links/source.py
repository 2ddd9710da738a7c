"""Reads a link's source through Kafka's protocol. It can send no request that changes anything there."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final, NamedTuple
from uuid import UUID

from aquifer_client.kafka.brokers import Address, UnreachableError, UnsupportedError, address_text
from aquifer_client.kafka.login import check_portable
from aquifer_client.kafka.probes import SAMPLE
from aquifer_client.kafka_security import security_arguments
from aquifer_core.cluster_metadata.links import OTHER_WAY
from aquifer_core.concurrency.fan_out import gather_all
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

FETCH_BYTES: Final = 4 << 20

_READING: Final = frozenset(
    {
        *("metadata", "list_offsets", "offset_for_leader_epoch", "fetch", "describe_configs"),
        *("describe_producers", "list_groups", "offset_fetch", "describe_acls"),
        *("describe_client_quotas", "describe_user_scram_credentials"),
        *("describe_groups", "consumer_group_describe", "streams_group_describe"),
        *("share_group_describe", "describe_share_group_offsets"),
        *("list_transactions", "describe_transactions", "list_config_resources"),
    }
)
_CONNECT_TIMEOUT_S: Final = 10.0
_TOPIC_RESOURCE: Final = 2
_BROKER_RESOURCE: Final = 4
_GROUP_RESOURCE: Final = 32
_SET_ON_TOPIC, _DEFAULT, _SET_ON_GROUP = 1, 5, 8
_CONSUMER, _DEBUGGER = -1, -2
_NEWEST, _EARLIEST, _LATEST = -3, -2, -1
_UNCOMMITTED, _COMMITTED = 0, 1
_OFFSET_OUT_OF_RANGE: Final = 1
_TOPICS_PER_REQUEST: Final = 100
_PARTITIONS_PER_REQUEST: Final = 1_000
_OPEN_STATES: Final = ("Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence")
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
    """Kafka's client security properties, ready for connections.

    Raises `InvalidConfigurationError` for invalid ones.
    """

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
        from aquifer_client.kafka.wire import Connections  # noqa: PLC0415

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

    async def topic_errors(self, names: Collection[str]) -> dict[str, str]:
        """Returns the name of each topic's error code.

        A listing does not tell a missing topic from one that the link's user may not describe.
        """
        topics = (await self._metadata(names)).topics if names else ()
        return {row.name: row.error_code.name for row in topics}

    async def configs(self, names: Sequence[str]) -> dict[str, LinkedConfigs | AquiferError]:
        """Reads the effective configs of topics."""
        return {
            result.resource_name: refusal("DescribeConfigs", result.error_code)
            if result.error_code
            else LinkedConfigs.of(
                SourceConfig(row.name, row.value, row.config_source == _SET_ON_TOPIC)
                for row in result.configs
                if row.value is not None
            )
            for result in await self._configs(None, _TOPIC_RESOURCE, names)
        }

    async def configured_groups(self) -> list[str] | None:
        """Lists the groups that have configs, whether or not they exist; None if the source cannot,
        as Kafka before 4.1.
        """
        try:
            response = await self.ask(
                None, "list_config_resources", resource_types=(_GROUP_RESOURCE,)
            )
        except UnsupportedError:
            return None
        if response.error_code:
            raise refusal("ListConfigResources", response.error_code)
        return [row.resource_name for row in response.config_resources]

    async def group_configs(self, names: Sequence[str]) -> dict[str, dict[str, str]]:
        """Reads the configs that are set on groups. It omits those that the source refuses to describe."""
        return {
            result.resource_name: {
                row.name: row.value or ""
                for row in result.configs
                if row.config_source == _SET_ON_GROUP
            }
            for result in await self._configs(None, _GROUP_RESOURCE, names)
            if not result.error_code
        }

    async def broker_configs(self, broker_id: int, keys: Sequence[str]) -> dict[str, str]:
        """Reads settings of a broker.

        One that is set has the value `set` if Kafka hides it, as for a secret or a plugin's key.
        """
        address = self.brokers.get(broker_id)
        [result] = await self._configs(address, _BROKER_RESOURCE, [str(broker_id)], tuple(keys))
        if result.error_code:
            raise refusal("DescribeConfigs of a broker", result.error_code)
        return {
            row.name: "set" if row.value is None else row.value
            for row in result.configs
            if row.value is not None or row.config_source != _DEFAULT
        }

    async def _configs(
        self, address: Address | None, kind: int, names: Sequence[str], keys: Any = None
    ) -> list[Any]:
        results = []
        for start in range(0, len(names), _TOPICS_PER_REQUEST):
            resources = [
                {"resource_type": kind, "resource_name": name, "configuration_keys": keys}
                for name in names[start : start + _TOPICS_PER_REQUEST]
            ]
            results += (await self.ask(address, "describe_configs", resources=resources)).results
        return results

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

    async def written_ends(
        self, partitions: Iterable[SourcePartition]
    ) -> dict[SourcePartition, int | AquiferError]:
        """Lists where the leaders' logs end.

        A record with `acks=1` is acknowledged while it is still above the high watermark.
        """
        return await self._offsets_at(partitions, _LATEST, _DEBUGGER)

    async def offsets_since(
        self, partitions: Iterable[SourcePartition], time_ms: int
    ) -> dict[SourcePartition, int | AquiferError]:
        """Lists the first offset of each partition whose timestamp is at least `time_ms`, or -1 if
        it has no such record.
        """
        return await self._offsets_at(partitions, time_ms, _CONSUMER)

    async def _offsets_at(
        self, partitions: Iterable[SourcePartition], timestamp: int, replica_id: int
    ) -> dict[SourcePartition, int | AquiferError]:
        async def ask(led: list[SourcePartition]) -> dict[SourcePartition, int | AquiferError]:
            rows = await self._list_offsets(led, timestamp, _UNCOMMITTED, replica_id)
            return {
                one: refusal("ListOffsets", row.error_code) if row.error_code else row.offset
                for one in led
                if (row := rows.get((one.topic, one.number)))
            }

        return await _at_leaders(partitions, ask)

    async def may_have_transaction(self) -> bool:
        """Whether any transaction is open, or the source may hide one from the link's user."""
        try:
            probe = await self.ask(None, "describe_transactions", transactional_ids=(SAMPLE,))
            if any(
                row.error_code.name.endswith("authorization_failed")
                for row in probe.transaction_states
            ):
                return True
            listings = await gather_all(
                self.ask(
                    address, "list_transactions", state_filters=_OPEN_STATES, producer_id_filters=()
                )
                for address in self.brokers.values()
            )
        except UnsupportedError:
            return True
        return any(one.error_code or one.transaction_states for one in listings)

    async def producers(
        self, partitions: Iterable[SourcePartition]
    ) -> dict[SourcePartition, dict[int, bool] | AquiferError]:
        """Lists the ids of the producers that the partitions remember, each with whether it is transactional."""

        async def ask(
            led: list[SourcePartition],
        ) -> dict[SourcePartition, dict[int, bool] | AquiferError]:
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
                    one.producer_id: max(one.coordinator_epoch, one.current_txn_start_offset) >= 0
                    for one in row.active_producers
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
            replica_id=_CONSUMER,
            topics=[{"topic": partition.topic, "partitions": [asked]}],
        )
        row = response.topics[0].partitions[0]
        if row.error_code:
            raise refusal("OffsetForLeaderEpoch", row.error_code)
        return row.leader_epoch, row.end_offset

    async def epoch_at(
        self, partition: SourcePartition, offset: int, lowest: int
    ) -> tuple[int, int]:
        """Finds the leader epoch of an offset, which is known to be at least `lowest`, and the
        epoch's end. It reads no record.
        """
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

    async def fetch(
        self,
        partition: SourcePartition,
        offset: int,
        max_bytes: int = FETCH_BYTES,
        *,
        until: int = 0,
        wait_s: float = 0.5,
    ) -> bytes | None:
        """Fetches decided batches, aborted ones and markers included, from the replica that the
        leader chooses.

        Returns:
            None if the source has only throttled the link. An empty result comes from a replica
            whose decided records reach `until`.
        """
        address = partition.leader
        for _ in range(2):
            rows, throttle_s = await self._fetch_at(address, {partition: offset}, max_bytes, wait_s)
            if (row := rows.get(partition)) is not None and row.error_code:
                raise refusal("Fetch", row.error_code)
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

    async def fetch_together(
        self, offsets: Mapping[SourcePartition, int], max_bytes: int
    ) -> dict[SourcePartition, bytes]:
        """Fetches from partitions of one leader, each up to its share of a size. It omits those that need `fetch`."""
        rows, throttle_s = await self._fetch_at(next(iter(offsets)).leader, offsets, max_bytes, 0)
        await asyncio.sleep(throttle_s)
        return {key: row.records for key, row in rows.items() if row.records and not row.error_code}

    async def _fetch_at(
        self,
        address: Address | None,
        offsets: Mapping[SourcePartition, int],
        max_bytes: int,
        wait_s: float,
    ) -> tuple[dict[SourcePartition, Any], float]:
        """Returns the partitions' parts of the response, and the time for which the link is throttled."""
        topics = [
            {
                "topic_id": some[0].topic_id,
                "partitions": [
                    {
                        "partition": partition.number,
                        "current_leader_epoch": partition.leader_epoch,
                        "fetch_offset": offsets[partition],
                        "partition_max_bytes": max_bytes // len(offsets),
                    }
                    for partition in some
                ],
            }
            for some in _by_topic(offsets).values()
        ]
        response = await self.ask(
            address,
            "fetch",
            max_wait=timedelta(seconds=wait_s),
            min_bytes=1,
            max_bytes=max_bytes,
            isolation_level=_COMMITTED,
            topics=topics,
            forgotten_topics_data=(),
        )
        if response.error_code:
            raise refusal("Fetch", response.error_code)
        rows = {
            (topic.topic_id, row.partition_index): row
            for topic in response.responses
            for row in topic.partitions
        }
        found = {key: row for key in offsets if (row := rows.get((key.topic_id, key.number)))}
        return found, response.throttle_time.total_seconds()

    async def _metadata(self, names: Collection[str] | None) -> Any:
        """Asks the broker that answered last. If that fails, all are asked at once, and the first answer counts."""
        topics = None if names is None else [{"name": name, "topic_id": None} for name in names]

        async def ask(address: Address) -> tuple[Address, Any]:
            return address, await self._metadata_at(address, topics)

        last, self._responsive = self._responsive, None
        others = {*self._bootstrap, *self.brokers.values()} - {last}
        failures: list[AquiferError] = []
        for addresses in (filter(None, [last]), others):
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
        self,
        led: Sequence[SourcePartition],
        timestamp: int,
        isolation: int,
        replica_id: int = _CONSUMER,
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
            led[0].leader,
            "list_offsets",
            replica_id=replica_id,
            isolation_level=isolation,
            topics=topics,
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


async def _at_leaders[T](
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
