"""Reads and appends the metadata topic over aiokafka connections.

aiokafka's consumer would queue the end offset request of every lookup behind its long poll, so
requests are sent directly. Leaders come from the metadata service, because a broker that is cut off
from it still names itself.
"""

import asyncio
from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any, Final

from aiokafka.errors import KafkaError, for_code  # type: ignore[import-untyped]
from aiokafka.protocol.fetch import FetchRequest  # type: ignore[import-untyped]
from aiokafka.protocol.offset import OffsetRequest  # type: ignore[import-untyped]
from aiokafka.protocol.produce import ProduceRequest  # type: ignore[import-untyped]
from aquifer.metadata.v1.metadata_topic_service_pb2 import DescribeMetadataTopicRequest
from aquifer.metadata.v1.metadata_topic_service_pb2_grpc import MetadataTopicServiceStub
from aquifer_core.cluster_metadata.topology import BrokerInfo, TopicInfo
from aquifer_core.concurrency.keyed_locks import KeyedLocks
from aquifer_core.formats.batches.records import Record, encode_batch
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.convert.cluster import broker_from_pb, topic_from_pb
from aquifer_rpc.telemetry import semconv
from grpc.aio import Channel
from opentelemetry import trace

from aquifer_client.kafka.connection import ProbedConnection
from aquifer_client.kafka_security import security_arguments
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_client.topic_metadata.errors import not_ready

_TRACER: Final = trace.get_tracer("aquifer_client")
_TIMEOUT_MS: Final = 15_000
_CONNECT_TIMEOUT_S: Final = 5.0
_FETCH_BYTES: Final = 256 << 10
_LATEST = _ALL_REPLICAS = _CONSUMER = -1

type _Address = tuple[str, int]
type _Route = tuple[_Address, bool]
"""A broker's address, and whether the connection is for appends. They wait for replication, so they have their own."""


class KafkaLog:
    """A Kafka client of the metadata topic.

    It sends each request once, and raises `RemoteStorageUnavailableError` for any failure.

    Attributes:
        topic: as of the last `refresh`.
    """

    def __init__(self, channel: Channel, config: TopicManagerConfig) -> None:
        self.topic: TopicInfo | None = None
        self._service = MetadataTopicServiceStub(channel)
        self._config = config
        self._brokers: dict[int, BrokerInfo] = {}
        self._refreshing = asyncio.Lock()
        self._connections: dict[_Route, Any] = {}
        self._connecting: KeyedLocks[_Route] = KeyedLocks()
        self._end_offsets: dict[_Address, RequestBatcher[int, tuple[int, int]]] = {}

    async def refresh(self, *, if_unknown: bool = False) -> None:
        """Load the topic's state and leaders."""
        async with self._refreshing:
            if if_unknown and self.topic is not None:
                return
            response = await call_unary(
                self._service.DescribeMetadataTopic, DescribeMetadataTopicRequest()
            )
            self.topic = topic_from_pb(response.topic) if response.HasField("topic") else None
            self._brokers = {
                broker.broker_id: broker_from_pb(broker) for broker in response.brokers
            }

    async def end_offset(self, partition: int) -> int:
        """The high watermark at some time during the call. A new leader withholds it until it is current (KIP-207)."""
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
        topics = [(self._name, [(partition, offset, _FETCH_BYTES)])]
        request = FetchRequest(0, 0, _FETCH_BYTES, 0, topics)
        ((_, code, *_, batches),) = await self._send(self._leader(partition), request)
        _check(partition, code)
        if not batches:
            raise not_ready(f"its partition {partition} returned no records at offset {offset}")
        return bytes(batches)

    async def append(self, partition: int, records: Sequence[Record]) -> int:
        """Append with acks=all and return the offset after the records."""
        topics = [(self._name, [(partition, encode_batch(records))])]
        request = ProduceRequest(None, _ALL_REPLICAS, _TIMEOUT_MS, topics)
        ((_, code, base_offset, *_),) = await self._send(self._leader(partition), request)
        _check(partition, code)
        return int(base_offset) + len(records)

    async def close(self) -> None:
        """Close all connections."""
        if closing := [connection.close() for connection in self._connections.values()]:
            await asyncio.wait(closing, timeout=1.0)

    @property
    def _name(self) -> str:
        return self.topic.name if self.topic else ""

    def _leader(self, partition: int) -> _Address:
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
        self, address: _Address, partitions: Sequence[int]
    ) -> list[tuple[int, int]]:
        topics = [(self._name, [(partition, _LATEST) for partition in set(partitions)])]
        results = await self._send(address, OffsetRequest(_CONSUMER, 0, topics))
        found = {partition: (code, offset) for partition, code, _, offset in results}
        return [found[partition] for partition in partitions]

    async def _send(self, address: _Address, request: Any) -> Any:
        """Sends a request for the topic, and returns the partitions of the response."""
        name = semconv.METADATA_TOPIC_SPAN.name.format(request=type(request).__name__)
        is_append = isinstance(request, ProduceRequest)
        is_traced = trace.get_current_span().is_recording()
        with _TRACER.start_as_current_span(name) if is_traced else nullcontext():
            try:
                connection = await self._connect((address, is_append))
                try:
                    return (await connection.send(request)).topics[0][1]
                except BaseException as error:
                    # Later responses would wait behind this one. The consumer times out stalled reads.
                    if is_append or not isinstance(error, asyncio.CancelledError):
                        connection.close()
                    raise
            except (KafkaError, OSError) as error:
                raise not_ready(
                    f"broker {address[0]}:{address[1]}: {error!r}; if it is running, check "
                    "remote.log.metadata.common.client.*"
                ) from error

    async def _connect(self, route: _Route) -> Any:
        async with self._connecting.hold(route):
            if route in self._connections and not self._connections[route].connected():
                self._connections.pop(route).close()
            if route not in self._connections:
                connection = ProbedConnection(
                    *route[0],
                    client_id="aquifer-remote-log-metadata",
                    request_timeout_ms=_TIMEOUT_MS,
                    **security_arguments(self._config.security),
                )
                async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                    await connection.connect()
                self._connections[route] = connection
            return self._connections[route]


def _check(partition: int, code: int) -> None:
    if code:
        raise not_ready(f"its partition {partition} returned {for_code(code).__name__}")
