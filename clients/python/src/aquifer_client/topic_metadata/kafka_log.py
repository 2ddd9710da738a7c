"""Reads and appends to the metadata topic with single Kafka requests.

It uses no consumer, which would queue the end offset request of every lookup behind its long poll.
Leaders come from the metadata service and not from brokers' Metadata responses, because a broker
that is cut off from that service still names itself as leader.
"""

import asyncio
from collections.abc import Sequence
from contextlib import nullcontext
from datetime import timedelta
from functools import partial
from typing import Final
from uuid import UUID

from aquifer_core.cluster_metadata.topology import BrokerInfo, TopicInfo
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.formats.batches.records import Record, encode_batch
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert.cluster import broker_from_pb, topic_from_pb
from aquifer_rpc.telemetry import semconv
from kio.schema.errors import ErrorCode
from opentelemetry import trace

from aquifer_client.kafka import reads
from aquifer_client.kafka.brokers import Address, UnreadableError, UnsupportedError, Untyped
from aquifer_client.kafka.connection import CONNECTION_ERRORS, ConnectionPool
from aquifer_client.kafka.reads import LATEST, KafkaPartition
from aquifer_client.kafka_security import security_arguments
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_client.topic_metadata.errors import not_ready

_TRACER: Final = trace.get_tracer("aquifer_client")
_TIMEOUT_S: Final = 15.0
_CONNECT_TIMEOUT_S: Final = 5.0
_FETCH_BYTES: Final = 256 << 10
_ALL_REPLICAS: Final = -1
_NAMES_IN_SPANS: Final = {
    "list_offsets": "OffsetRequest",
    "fetch": "FetchRequest",
    "produce": "ProduceRequest",
}


class KafkaLog:
    """A Kafka client of the metadata topic.

    It sends each request once, and raises `RemoteStorageUnavailableError` for any failure.

    Attributes:
        topic: as of the last `refresh`.
    """

    def __init__(self, channel: Channel, config: TopicManagerConfig) -> None:
        self.topic: TopicInfo | None = None
        self._service = MetadataServiceClient(channel)
        self._config = config
        self._brokers: dict[int, BrokerInfo] = {}
        self._refreshing = asyncio.Lock()
        # Appends wait for replication, so they have connections of their own.
        self._for_reads, self._for_appends = _new_pool(config), _new_pool(config)
        self._end_offsets: dict[Address, RequestBatcher[int, tuple[ErrorCode, int]]] = {}

    async def refresh(self, *, if_unknown: bool = False) -> None:
        """Loads the topic's state and leaders. With `if_unknown`, it does so only if the topic is not known yet."""
        async with self._refreshing:
            if if_unknown and self.topic is not None:
                return
            response = await self._service.describe_metadata_topic()
            self.topic = topic_from_pb(response.topic) if response.HasField("topic") else None
            self._brokers = {
                broker.broker_id: broker_from_pb(broker) for broker in response.brokers
            }

    async def end_offset(self, partition: int) -> int:
        """Returns a partition's high watermark as of some time during the call.

        A new leader withholds its high watermark until that is current (KIP-207). Concurrent calls
        to one leader share a request.
        """
        address = self._leader(partition)
        if address not in self._end_offsets:
            self._end_offsets[address] = RequestBatcher(
                partial(self._list_offsets, address), most_together=1000
            )
        code, offset = await self._end_offsets[address].answer(partition)
        _check(partition, code)
        return offset

    async def fetch(self, partition: int, offset: int) -> bytes:
        """Record batches from the one that contains an offset."""
        wanted = self._partition(partition)
        ask = partial(self._ask, self._leader(partition))
        fetched = await reads.fetch(ask, {wanted: offset}, _FETCH_BYTES, wait_s=0, committed=False)
        row = fetched.rows.get(wanted)
        _check(partition, row.error_code if row else fetched.error_code)
        if row is None or not row.records:
            raise not_ready(f"its partition {partition} returned no records at offset {offset}")
        return row.records

    async def append(self, partition: int, records: Sequence[Record]) -> int:
        """Append with acks=all and return the offset after the records."""
        batch = {"index": partition, "records": encode_batch(records)}
        response = await self._ask(
            self._leader(partition),
            "produce",
            acks=_ALL_REPLICAS,
            timeout=timedelta(seconds=_TIMEOUT_S),
            topic_data=[{"name": self._partition(partition).topic, "partition_data": [batch]}],
        )
        [row] = response.responses[0].partition_responses
        _check(partition, row.error_code)
        return int(row.base_offset) + len(records)

    async def close(self) -> None:
        """Close all connections."""
        await gather_all(pool.close() for pool in (self._for_reads, self._for_appends))

    def _partition(self, number: int) -> KafkaPartition:
        if self.topic is None:
            raise not_ready(f"its partition {number} has no leader")
        return KafkaPartition(self.topic.name, number, UUID(bytes=self.topic.topic_id.raw))

    def _leader(self, partition: int) -> Address:
        """Returns the address of a partition's leader.

        It uses the configured listener. Without one, it uses the listener on which some broker
        advertises one of the bootstrap servers. Without those either, it uses the leader's first
        listener.
        """
        info = self.topic.partition(partition) if self.topic else None
        if info is None or info.leader not in self._brokers:
            raise not_ready(f"its partition {partition} has no leader")
        broker, listener = self._brokers[info.leader], self._config.listener
        if listener is None and (servers := self._config.bootstrap_servers):
            matching = (
                endpoint.listener
                for known in self._brokers.values()
                for endpoint in known.endpoints
                if f"{endpoint.host}:{endpoint.port}" in servers
            )
            listener = next(matching, "")
        endpoint = broker.endpoints[0] if listener is None else broker.endpoint(listener)
        if endpoint is None:
            raise not_ready(
                f"broker {info.leader} advertises no matching listener; set remote.log.metadata.manager.listener.name",
                transient=False,
            )
        return endpoint.host, endpoint.port

    async def _list_offsets(
        self, leader: Address, numbers: Sequence[int]
    ) -> list[tuple[ErrorCode, int]]:
        """Returns the error code and the high watermark of each partition, in order. A number may repeat."""
        partitions = {number: self._partition(number) for number in set(numbers)}
        rows = await reads.list_offsets(partial(self._ask, leader), partitions.values(), LATEST)
        found = {partition.number: (row.error_code, row.offset) for partition, row in rows.items()}
        return [found[number] for number in numbers]

    async def _ask(self, address: Address, request: str, **fields: Untyped) -> Untyped:
        """Sends a request, in a span if the caller is traced."""
        span_name = semconv.METADATA_TOPIC_SPAN.name.format(request=_NAMES_IN_SPANS[request])
        is_traced = trace.get_current_span().is_recording()
        is_append = request == "produce"
        pool = self._for_appends if is_append else self._for_reads
        with _TRACER.start_as_current_span(span_name) if is_traced else nullcontext():
            try:
                connection = await pool.connection(address)
                # A cancelled read must not close the connection, which would fail other lookups. If
                # the connection stalls, a read of the background consumer times out and closes it.
                return await connection.ask(request, fields, close_if_cancelled=is_append)
            except (*CONNECTION_ERRORS, UnreadableError, UnsupportedError) as error:
                raise not_ready(
                    f"broker {address[0]}:{address[1]}: {error!r}; if it is running, check "
                    "remote.log.metadata.common.client.*"
                ) from error


def _new_pool(config: TopicManagerConfig) -> ConnectionPool:
    return ConnectionPool(
        partial(security_arguments, config.security),
        client_id="aquifer-remote-log-metadata",
        request_timeout_s=_TIMEOUT_S,
        connect_timeout_s=_CONNECT_TIMEOUT_S,
    )


def _check(partition: int, code: ErrorCode) -> None:
    if code:
        raise not_ready(f"its partition {partition} returned {code.name.upper()}")
