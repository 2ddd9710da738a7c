"""What the command needs of librdkafka's producer and consumer.

librdkafka has its own threads and sockets. The simulation cannot run those, so it sets `LIBRARY` to clients of its own.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, Protocol

from confluent_kafka import Consumer, Message, Producer, TopicPartition


class RecordProducer(Protocol):
    """The used methods of `confluent_kafka.Producer`."""

    @property
    def produce(self) -> Callable[..., None]: ...

    def poll(self, timeout: float, /) -> int: ...

    def purge(self, *, in_queue: bool, in_flight: bool, blocking: bool) -> None: ...


class RecordConsumer(Protocol):
    """The used methods of `confluent_kafka.Consumer`."""

    def incremental_assign(self, partitions: list[TopicPartition], /) -> None: ...

    def incremental_unassign(self, partitions: list[TopicPartition], /) -> None: ...

    def pause(self, partitions: list[TopicPartition], /) -> None: ...

    def position(self, partitions: list[TopicPartition], /) -> list[TopicPartition]: ...

    def consume(self, max_records: int, timeout: float, /) -> list[Message]: ...

    def close(self) -> None: ...


class Library(NamedTuple):
    """Creates clients from librdkafka's properties."""

    producer: Callable[[dict[str, Any]], RecordProducer]
    consumer: Callable[[dict[str, Any]], RecordConsumer]


_LIBRDKAFKA: Final = Library(Producer, Consumer)
LIBRARY: Final = ContextVar("library", default=_LIBRDKAFKA)
