"""Reads a link's source cluster through Kafka's protocol.

It can send no request that changes anything there. *Decided* records are those below the last
stable offset. `Results` map each partition to a value or to an error.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from aquifer_client.kafka import reads
from aquifer_client.kafka.brokers import Address, UnsupportedError, Untyped
from aquifer_client.kafka.login import check_portable
from aquifer_client.kafka.probes import SAMPLE
from aquifer_client.kafka.reads import (
    BROKER_RESOURCE,
    CONSUMER,
    DEBUGGING_CLIENT,
    EARLIEST,
    GROUP_RESOURCE,
    LATEST,
    MAX_TIMESTAMP,
    TOPIC_RESOURCE,
    Fetched,
    KafkaPartition,
)
from aquifer_client.kafka.router import AskAbout, Results, Router, RouterLimits
from aquifer_client.kafka_security import security_arguments
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.errors import (
    AquiferError,
    InvalidRequestError,
    PermissionDeniedError,
    UnavailableError,
)
from aquifer_core.ids import KafkaUuid

from aquifer_manager.adapters.links.read_only import ReadOnlyConnections
from aquifer_manager.domain.links.configs import LinkedConfigs, SourceConfig

if TYPE_CHECKING:
    from kio.schema.describe_configs.v4.response import DescribeConfigsResult
    from kio.schema.metadata.v12.response import MetadataResponse

FETCH_BYTES: Final = 4 << 20

_SET_ON_TOPIC, _DEFAULT, _SET_ON_GROUP = 1, 5, 8
_OFFSET_OUT_OF_RANGE: Final = 1
_TOPICS_PER_REQUEST: Final = 100
_FETCH_ATTEMPTS: Final = 2
"""One at the leader, and one at the replica that the leader prefers."""
_LIMITS: Final = RouterLimits(max_keys_per_request=1_000)
_NO_LEADER: Final = "it has no leader at the source that describes it"
_OPEN_STATES: Final = ("Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence")
_RIGHTS: Final = {
    "Fetch": "Read on the topic",
    "DescribeProducers": "Read on the topic",
    "DescribeConfigs": "DescribeConfigs on the topic",
    "DescribeConfigs of a broker": "DescribeConfigs on the cluster",
    "DescribeAcls": "Describe on the cluster",
    "DescribeClientQuotas": "DescribeConfigs on the cluster",
}


class SourceLog(NamedTuple):
    """A partition's log start, last stable offset and high watermark, as its leader listed them."""

    partition: KafkaPartition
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
    partitions: Sequence[KafkaPartition]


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
        self._connections = ReadOnlyConnections(login, cluster_id, timeout_s)
        self._router = Router(self._connections.ask, bootstrap, timeout_s, _LIMITS)
        self._confirmed: Address | None = None

    @property
    def brokers(self) -> dict[int, Address]:
        """The live brokers by id, as of the last description of topics."""
        return self._router.brokers

    async def close(self) -> None:
        """Closes the connections."""
        await self._connections.close()

    async def ask(self, address: Address | None, request: str, **fields: Untyped) -> Untyped:
        """Sends a request to a broker. None stands for the one that last described the topics.

        There is no failover, because only a response to Metadata shows that a broker belongs to the source.
        """
        if (address := address or self._confirmed) is None:
            raise UnavailableError("the source has no broker for the request")
        return await self._connections.ask(address, request, **fields)

    async def confirm(self, address: Address) -> None:
        """Raises `PreconditionError` if an address that the source advertises leads to another cluster.

        Most requests name topics and groups only by name, so that cluster would answer them.
        """
        await reads.metadata(partial(self.ask, address), ())

    async def topics(self, names: Collection[str] | None) -> dict[str, SourceTopic]:
        """Describes the named topics that exist, or all that the link may see."""
        response = await self._describe(names)
        return {
            topic.name: SourceTopic(
                name=topic.name,
                topic_id=str(KafkaUuid(topic.topic_id.bytes)) if topic.topic_id else "",
                is_internal=topic.is_internal,
                replication_factor=min(len(row.replica_nodes) for row in topic.partitions),
                partitions=[
                    KafkaPartition(
                        topic=topic.name,
                        number=row.partition_index,
                        topic_id=topic.topic_id,
                        leader=self.brokers.get(row.leader_id),
                        leader_epoch=row.leader_epoch,
                    )
                    for row in sorted(topic.partitions, key=lambda row: row.partition_index)
                ],
            )
            for topic in response.topics
            if topic.name and topic.partitions
        }

    async def topic_errors(self, names: Collection[str]) -> dict[str, str]:
        """Returns the name of each topic's error code.

        A listing does not tell a missing topic from one that the link's user may not describe.
        """
        topics = (await self._describe(names)).topics if names else ()
        return {row.name: row.error_code.name for row in topics if row.name}

    async def configs(self, names: Sequence[str]) -> dict[str, LinkedConfigs | AquiferError]:
        """Reads the effective configs of topics."""
        by_topic: dict[str, LinkedConfigs | AquiferError] = {}
        for result in await self._configs(None, TOPIC_RESOURCE, names):
            if result.error_code:
                by_topic[result.resource_name] = refusal("DescribeConfigs", result.error_code)
            else:
                by_topic[result.resource_name] = LinkedConfigs.of(
                    SourceConfig(row.name, row.value, row.config_source == _SET_ON_TOPIC)
                    for row in result.configs
                    if row.value is not None
                )
        return by_topic

    async def configured_groups(self) -> list[str] | None:
        """Lists the groups that have configs, whether or not the groups exist.

        Returns None if the source lacks the request, as Kafka does before 4.1.
        """
        try:
            response = await self.ask(
                None, "list_config_resources", resource_types=(GROUP_RESOURCE,)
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
            for result in await self._configs(None, GROUP_RESOURCE, names)
            if not result.error_code
        }

    async def broker_configs(self, broker_id: int, keys: Sequence[str]) -> dict[str, str]:
        """Reads settings of a broker, by key.

        If a setting is set but Kafka hides its value, as for a secret or a plugin's key, the value
        is the text `set`.
        """
        address = self.brokers.get(broker_id)
        [result] = await self._configs(address, BROKER_RESOURCE, [str(broker_id)], tuple(keys))
        if result.error_code:
            raise refusal("DescribeConfigs of a broker", result.error_code)
        return {
            row.name: "set" if row.value is None else row.value
            for row in result.configs
            if row.value is not None or row.config_source != _DEFAULT
        }

    async def _configs(
        self,
        address: Address | None,
        resource_type: int,
        names: Sequence[str],
        keys: Sequence[str] | None = None,
    ) -> list[DescribeConfigsResult]:
        results = []
        for start in range(0, len(names), _TOPICS_PER_REQUEST):
            some = names[start : start + _TOPICS_PER_REQUEST]
            results += await reads.describe_configs(
                partial(self.ask, address), resource_type, some, keys
            )
        return results

    async def logs(
        self, partitions: Iterable[KafkaPartition]
    ) -> Results[KafkaPartition, SourceLog]:
        """Lists each partition's log start, last stable offset and high watermark.

        The high watermark is read last, so it is never below the other two.
        """

        async def ask(
            leader: Address, of_leader: list[KafkaPartition]
        ) -> Results[KafkaPartition, SourceLog]:
            """Lists the three offsets at one leader, and omits a partition that lacks any."""
            list_offsets = partial(reads.list_offsets, partial(self.ask, leader), of_leader)
            answers = [
                await list_offsets(EARLIEST),
                await list_offsets(LATEST, committed=True),
                await list_offsets(LATEST),
            ]
            await self.confirm(leader)  # It raises if the answers came from another cluster.
            found: Results[KafkaPartition, SourceLog] = {}
            for partition in of_leader:
                rows = [answer[partition] for answer in answers if partition in answer]
                if code := next((row.error_code for row in rows if row.error_code), None):
                    found[partition] = refusal("ListOffsets", code)
                elif len(rows) == len(answers) and all(row.offset >= 0 for row in rows):
                    found[partition] = SourceLog(partition, *(row.offset for row in rows))
            return found

        return await self._at_leaders(partitions, ask)

    async def written_ends(
        self, partitions: Iterable[KafkaPartition]
    ) -> Results[KafkaPartition, int]:
        """Lists where the leaders' logs end.

        A record with `acks=1` is acknowledged while it is still above the high watermark.
        """
        return await self._offsets_at(partitions, LATEST, DEBUGGING_CLIENT)

    async def offsets_since(
        self, partitions: Iterable[KafkaPartition], time_ms: int
    ) -> Results[KafkaPartition, int]:
        """Lists the first offset of each partition whose timestamp is at least `time_ms`, or -1 if
        it has no such record.
        """
        return await self._offsets_at(partitions, time_ms, CONSUMER)

    async def _offsets_at(
        self, partitions: Iterable[KafkaPartition], timestamp: int, replica_id: int
    ) -> Results[KafkaPartition, int]:
        """Asks each partition's leader for the offset of `timestamp` with ListOffsets."""

        async def ask(
            leader: Address, of_leader: list[KafkaPartition]
        ) -> Results[KafkaPartition, int]:
            rows = await reads.list_offsets(
                partial(self.ask, leader), of_leader, timestamp, replica_id=replica_id
            )
            return {
                partition: refusal("ListOffsets", row.error_code) if row.error_code else row.offset
                for partition, row in rows.items()
            }

        return await self._at_leaders(partitions, ask)

    async def may_have_transaction(self) -> bool:
        """Whether any transaction is open, or the source may hide one from the link's user."""
        try:
            # `SAMPLE` is a made-up transactional id. If the link's user may not describe it, the
            # listings below may omit real transactions too.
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
        self, partitions: Iterable[KafkaPartition]
    ) -> Results[KafkaPartition, dict[int, bool]]:
        """Lists the ids of the producers that the partitions remember, each with whether it is transactional."""

        async def ask(
            leader: Address, of_leader: list[KafkaPartition]
        ) -> Results[KafkaPartition, dict[int, bool]]:
            topics = [
                {
                    "name": name,
                    "partition_indexes": tuple(partition.number for partition in of_topic),
                }
                for name, of_topic in reads.partitions_by_topic(of_leader).items()
            ]
            response = await self.ask(leader, "describe_producers", topics=topics)
            by_key = {(partition.topic, partition.number): partition for partition in of_leader}
            found: Results[KafkaPartition, dict[int, bool]] = {}
            for topic in response.topics:
                for row in topic.partitions:
                    described = by_key[topic.name, row.partition_index]
                    if row.error_code:
                        found[described] = refusal("DescribeProducers", row.error_code)
                        continue
                    # A transactional producer has a coordinator epoch or an open transaction.
                    found[described] = {
                        producer.producer_id: (
                            producer.coordinator_epoch >= 0
                            or producer.current_txn_start_offset >= 0
                        )
                        for producer in row.active_producers
                    }
            return found

        return await self._at_leaders(partitions, ask)

    async def epoch_end(self, partition: KafkaPartition, epoch: int) -> tuple[int, int]:
        """Returns the leader's highest epoch that is at most `epoch`, and that epoch's end offset.

        Both are -1 if the leader does not know.
        """
        rows = await reads.epoch_ends(partial(self.ask, partition.leader), {partition: epoch})
        if (row := rows.get(partition)) is None:
            raise UnavailableError(
                "the source omits the partition from its answer to OffsetForLeaderEpoch"
            )
        if row.error_code:
            raise refusal("OffsetForLeaderEpoch", row.error_code)
        return row.leader_epoch, row.end_offset

    async def epoch_at(
        self, partition: KafkaPartition, offset: int, lowest: int
    ) -> tuple[int, int]:
        """Returns the leader epoch of `offset` and that epoch's end offset, without reading a record.

        It is a binary search from `lowest`, a known lower bound, to the present epoch. The present
        epoch's end is `LONG_MAX`.
        """
        low, high, end = max(lowest, 0), max(partition.leader_epoch, 0), LONG_MAX
        while low < high:
            middle = (low + high) // 2
            _, middle_end = await self.epoch_end(partition, middle)
            if middle_end > offset:
                high, end = middle, middle_end
            else:
                low = middle + 1
        return high, end

    async def newest_offset(self, partition: KafkaPartition) -> int:
        """Returns the offset of the record with the highest timestamp; -1 if the partition has no record."""
        rows = await reads.list_offsets(
            partial(self.ask, partition.leader), [partition], MAX_TIMESTAMP
        )
        if (row := rows.get(partition)) is None:
            raise UnavailableError("the source omits the partition from its answer to ListOffsets")
        if row.error_code:
            raise refusal("ListOffsets", row.error_code)
        return int(row.offset)

    async def fetch(
        self,
        partition: KafkaPartition,
        offset: int,
        max_bytes: int = FETCH_BYTES,
        *,
        until: int = 0,
        wait_s: float = 0.5,
    ) -> bytes | None:
        """Fetches decided batches from `offset` on, including aborted ones and markers.

        It asks the leader, and then the read replica that the leader prefers, if any.

        Returns:
            The batches. None if the source has only throttled the link. Empty bytes if the replica
                has no batch although its last stable offset is at least `until`.

        Raises:
            UnavailableError: There is no batch, and no replica has shown that it has reached
                `until`.
        """
        address = partition.leader
        for _ in range(_FETCH_ATTEMPTS):
            fetched = await self._fetch_at(address, {partition: offset}, max_bytes, wait_s)
            row = fetched.rows.get(partition)
            if row is not None and row.error_code:
                raise refusal("Fetch", row.error_code)
            await asyncio.sleep(fetched.throttle_s)
            if row is not None and row.records:
                return row.records
            if row is None or row.preferred_read_replica < 0:
                break  # The broker names no other replica to ask.
            if row.preferred_read_replica not in self.brokers:
                await self.topics(())  # This refreshes the list of brokers.
            if (address := self.brokers.get(row.preferred_read_replica)) is None:
                break
        if fetched.throttle_s:
            return None
        # A response without batches proves nothing if it omits the partition, only points to
        # another replica, or comes from a replica that is behind.
        if row is None or row.preferred_read_replica >= 0 or row.last_stable_offset < until:
            raise UnavailableError(f"no replica of the source serves offset {offset}")
        return b""

    async def fetch_together(
        self, offsets: Mapping[KafkaPartition, int], max_bytes: int
    ) -> dict[KafkaPartition, bytes]:
        """Fetches from several partitions of one leader, which share `max_bytes`, without waiting.

        A partition that returns an error or no records is omitted; use `fetch` for it.
        """
        fetched = await self._fetch_at(next(iter(offsets)).leader, offsets, max_bytes, 0)
        await asyncio.sleep(fetched.throttle_s)
        return {
            partition: row.records
            for partition, row in fetched.rows.items()
            if row.records and not row.error_code
        }

    async def _fetch_at(
        self,
        address: Address | None,
        offsets: Mapping[KafkaPartition, int],
        max_bytes: int,
        wait_s: float,
    ) -> Fetched:
        fetched = await reads.fetch(
            partial(self.ask, address), offsets, max_bytes, wait_s=wait_s, committed=True
        )
        if fetched.error_code:
            raise refusal("Fetch", fetched.error_code)
        return fetched

    async def _describe(self, names: Collection[str] | None) -> MetadataResponse:
        """Asks any broker for metadata, and remembers that broker as the default for `ask`.

        The connection checks the cluster id in the response, which confirms that the broker
        belongs to the source.
        """
        self._confirmed = None
        if not self._router.addresses():
            raise InvalidRequestError("the link has no source; promote its topics with --force")
        try:
            response = await self._router.describe(names)
        except BaseException:
            self._router.forget_responsive()
            raise
        self._confirmed = self._router.responsive
        return response

    async def _at_leaders[V](
        self, partitions: Iterable[KafkaPartition], ask: AskAbout[KafkaPartition, V]
    ) -> Results[KafkaPartition, V]:
        """Calls `ask` with each leader and its partitions. The link's next round is the retry."""
        no_leader = UnavailableError(_NO_LEADER)
        leaders = {partition: partition.leader or no_leader for partition in partitions}
        return await self._router.at_brokers(leaders, ask, if_omitted=_NO_LEADER)


def refusal(request: str, code: Any) -> AquiferError:
    """Returns the exception for a Kafka error code in the source's response to `request`."""
    text = f"the source answers {request} with {code.name.upper()}"
    if code.name.endswith("authorization_failed"):
        resource = code.name.partition("_")[0]  # As "topic" in `topic_authorization_failed`.
        right = _RIGHTS.get(request, f"Describe on the {resource}")
        return PermissionDeniedError(f"{text}; grant the link's user {right}")
    if code.retriable or code == _OFFSET_OUT_OF_RANGE:
        return UnavailableError(text)
    return InvalidRequestError(text)
