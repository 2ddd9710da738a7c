"""Reads, writes and creates the metadata topic of a Kafka cluster, and describes the topics that it covers."""

import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import AbstractContextManager
from typing import Any, Final

from aquifer_client.kafka_security import librdkafka_security
from aquifer_client.topic_metadata.records import Record, Segment, Update
from aquifer_core.errors import (
    CorruptRecordError,
    DeadlineExceededError,
    ErrorReason,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.java_hash import kafka_metadata_partition
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicCollection,
    TopicPartition,
    Uuid,
)
from confluent_kafka.admin import AdminClient, ConfigResource, OffsetSpec, ResourceType
from confluent_kafka.cimpl import NewTopic

from aquifer_admin.kafka.java_tuning import NOT_IDEMPOTENT
from aquifer_admin.kafka.settings import security_of
from aquifer_admin.metadata_topic.failures import translating_errors
from aquifer_admin.metadata_topic.moving import PartitionKey
from aquifer_admin.output.progress import Advance

NAME: Final = "__remote_log_metadata"
_PARTITIONS: Final = 50
_KAFKA_ALPHABET: Final = str.maketrans("+/", "-_")
_CONFIG: Final = {
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "remote.storage.enable": "false",
}
_DESCRIBED_AT_ONCE: Final = 500
_MESSAGES_AT_ONCE: Final = 1_000
_POLL_S: Final = 0.1
"""The last poll of a read always lasts this long, because it gets fewer messages than it asks for."""


class MetadataTopic:
    """Blocking client, to be run in a thread. Every method translates cluster errors.

    Args:
        properties: `bootstrap.servers`, and the security and tuning of `ClientSettings`. The
            default protocol is PLAINTEXT.
        timeout_s: timeout of each request, and the longest time without progress.
    """

    def __init__(self, properties: Mapping[str, str], timeout_s: float) -> None:
        self.properties = properties
        security = security_of(properties)
        tuning = {key: value for key, value in properties.items() if key not in security}
        self._config: dict[str, Any] = {**tuning, **librdkafka_security(security), "log_level": 0}
        self.timeout_s = timeout_s

    def describe_cluster(self) -> tuple[str, list[str]]:
        """The cluster id and the brokers' advertised addresses."""
        with self._translating_errors():
            found = AdminClient(self._config).list_topics(timeout=self.timeout_s)
        return str(found.cluster_id), [
            f"{broker.host}:{broker.port}" for broker in found.brokers.values()
        ]

    def read(self, advance: Advance) -> list[Record]:
        """Every record up to the topic's current end, in order within each partition.

        Raises:
            RemoteResourceNotFoundError: there is no such topic.
            CorruptRecordError: a record cannot be read.
        """
        with self._translating_errors():
            consumer = Consumer(
                {
                    **self._config,
                    "group.id": "aquifer-admin",
                    "enable.auto.commit": False,
                    "enable.partition.eof": True,
                }
            )
            try:
                return self._read_all(consumer, advance)
            finally:
                consumer.close()

    def write(self, records: Iterable[Segment | Update], advance: Advance) -> None:
        """Appends records to the metadata topic, and waits until all are acknowledged.

        The records of each user partition keep their order. Client properties that conflict with an
        idempotent producer are ignored.
        """
        failures: list[KafkaError] = []
        compatible_config = dict(
            pair for pair in self._config.items() if pair not in NOT_IDEMPOTENT
        )
        with self._translating_errors():
            producer = Producer(
                {
                    **compatible_config,
                    "enable.idempotence": True,
                    "on_delivery": lambda error, _: failures.append(error) if error else None,
                }
            )
            partition_count = len(self._partitions(AdminClient(self._config)))
            for record in records:
                _append(producer, record, partition_count)
                advance(1)
            unacknowledged = producer.flush(self.timeout_s)
            if failures:
                raise KafkaException(failures[0])
        if unacknowledged:
            raise DeadlineExceededError(
                f"{NAME}: {unacknowledged} records were not acknowledged in time"
            )

    def create(self, replication_factor: int) -> None:
        """Creates the metadata topic with the settings that a broker would use, unless it exists."""
        new = NewTopic(NAME, _PARTITIONS, replication_factor, config=_CONFIG)
        with self._translating_errors():
            admin = AdminClient(self._config)
            try:
                for future in admin.create_topics([new], request_timeout=self.timeout_s).values():
                    future.result(self.timeout_s)
            except KafkaException as error:
                if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                    raise

    def user_partitions(self, topic: str | None = None) -> list[PartitionKey]:
        """Topic, topic id and number of every partition of the cluster, or of one topic.

        Raises:
            RemoteResourceNotFoundError: there is no such topic.
        """
        with self._translating_errors():
            admin = AdminClient(self._config)
            listed = sorted(admin.list_topics(timeout=self.timeout_s).topics)
            if topic is not None and topic not in listed:
                raise _missing(topic)
            names = [topic] if topic is not None else listed
            return [
                key
                for start in range(0, len(names), _DESCRIBED_AT_ONCE)
                for key in self._described(admin, names[start : start + _DESCRIBED_AT_ONCE])
            ]

    def tiered_topics(self, names: Collection[str]) -> dict[str, bool]:
        """Returns, for each of the named topics that is tiered, whether its copying is enabled."""
        resources = [ConfigResource(ResourceType.TOPIC, name) for name in sorted(names)]
        is_copying = {}
        with self._translating_errors():
            admin = AdminClient(self._config)
            for start in range(0, len(resources), _DESCRIBED_AT_ONCE):
                batch = resources[start : start + _DESCRIBED_AT_ONCE]
                futures = admin.describe_configs(batch, request_timeout=self.timeout_s)
                for resource, future in futures.items():
                    configs = future.result(self.timeout_s)
                    true_keys = {
                        key for key in configs if str(configs[key].value).lower() == "true"
                    }
                    if "remote.storage.enable" in true_keys:
                        is_copying[resource.name] = "remote.log.copy.disable" not in true_keys
        return is_copying

    def log_starts(self, partitions: Collection[PartitionKey]) -> dict[PartitionKey, int | None]:
        """The log start offsets; None for a partition whose leader does not answer."""
        starts: dict[PartitionKey, int | None] = dict.fromkeys(partitions)
        with self._translating_errors():
            admin = AdminClient(self._config)
            # One partition without a leader would fail the request for all.
            with_leader = self._partitions_with_leader(admin)
            keys = {(key.topic, key.partition): key for key in partitions}
            earliest = OffsetSpec.earliest()  # type: ignore[no-untyped-call]
            requests = {TopicPartition(*key): earliest for key in keys.keys() & with_leader}
            futures = (
                admin.list_offsets(requests, request_timeout=self.timeout_s) if requests else {}
            )
            for partition, future in futures.items():
                if future.exception(2 * self.timeout_s) is None:
                    starts[keys[partition.topic, partition.partition]] = future.result().offset
        return starts

    def _partitions_with_leader(self, admin: AdminClient) -> set[tuple[str, int]]:
        return {
            (name, number)
            for name, topic in admin.list_topics(timeout=self.timeout_s).topics.items()
            for number, partition in topic.partitions.items()
            if partition.leader >= 0
        }

    def _translating_errors(self) -> AbstractContextManager[None]:
        if tokens := self._config.get("oauth_cb"):
            tokens(timeout_s=self.timeout_s)  # librdkafka would hide why there is no token
        return translating_errors(str(self._config["bootstrap.servers"]))

    def _described(self, admin: AdminClient, names: list[str]) -> list[PartitionKey]:
        futures = admin.describe_topics(TopicCollection(names), request_timeout=self.timeout_s)
        found = [future.result(self.timeout_s) for future in futures.values()]
        return [
            PartitionKey(topic.name, topic_id_text(topic.topic_id), partition.id)
            for topic in found
            for partition in topic.partitions
        ]

    def _partitions(self, admin: AdminClient) -> list[int]:
        found = admin.list_topics(NAME, timeout=self.timeout_s).topics[NAME]
        if found.error is not None:
            if found.error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
                raise _missing(NAME)
            raise KafkaException(found.error)
        return sorted(found.partitions)

    def _read_all(self, consumer: Consumer, advance: Advance) -> list[Record]:
        """Consumes every partition of the metadata topic to its end, and returns the records.

        Raises:
            DeadlineExceededError: No message has arrived for `timeout_s`.
        """
        unfinished = set(self._partitions(AdminClient(self._config)))
        consumer.assign([TopicPartition(NAME, number, OFFSET_BEGINNING) for number in unfinished])
        records_by_partition: dict[int, list[Record]] = {partition: [] for partition in unfinished}
        last_message_at = time.monotonic()
        while unfinished:
            messages = consumer.consume(_MESSAGES_AT_ONCE, timeout=_POLL_S)
            if messages:
                last_message_at = time.monotonic()
            elif time.monotonic() - last_message_at > self.timeout_s:
                raise DeadlineExceededError(
                    f"{NAME}: did not reach the end of partitions {sorted(unfinished)}"
                )
            for message in messages:
                _take(message, records_by_partition, unfinished)
            advance(sum(message.error() is None for message in messages))
        return [
            record
            for partition in sorted(records_by_partition)
            for record in records_by_partition[partition]
        ]


def _take(message: Message, values: dict[int, list[Record]], waiting: set[int]) -> None:
    """Handles one consumed message or event.

    A record is decoded and appended to its partition's list in `values`. The end of a partition
    removes the partition from `waiting`, the set of partitions that are still being read. Errors
    are raised unless they are transient.
    """
    # Imported on use: loading kio would double the start-up time of every command.
    from aquifer_client.topic_metadata.codec import decode  # noqa: PLC0415

    error, partition = message.error(), message.partition()
    if error is None:
        value = message.value()
        assert partition is not None  # set unless the message is an error
        try:
            values[partition].append(decode(value if isinstance(value, bytes) else b""))
        except CorruptRecordError as failure:
            text = f"{NAME}-{partition} at offset {message.offset()}: {failure.message}"
            raise CorruptRecordError(text) from failure
    elif error.code() == KafkaError._PARTITION_EOF and partition is not None:
        waiting.discard(partition)
    elif not error.retriable() and error.code() != KafkaError._ALL_BROKERS_DOWN:
        raise KafkaException(error)


def _append(producer: Producer, record: Segment | Update, partitions: int) -> None:
    """Queues a record for the partition of the metadata topic that Kafka would choose for it.

    `partitions` is the metadata topic's partition count. Waits while the producer's queue is full.
    """
    from aquifer_client.topic_metadata.codec import encode  # noqa: PLC0415

    where = record.segment_id.topic_id_partition
    number = kafka_metadata_partition(KafkaUuid.parse(where.topic_id), where.partition, partitions)
    while True:
        try:
            producer.produce(NAME, encode(record), partition=number)
        except BufferError:
            producer.poll(0.1)
        else:
            producer.poll(0)
            return


def topic_id_text(found: Uuid) -> str:
    """An id in Kafka's URL-safe base64; librdkafka uses a different alphabet."""
    return str(found).translate(_KAFKA_ALPHABET)


def _missing(topic: str) -> RemoteResourceNotFoundError:
    return RemoteResourceNotFoundError(
        f"the Kafka cluster has no topic {topic!r}",
        reason=ErrorReason.TOPIC_NOT_FOUND,
        metadata={"topic": topic},
    )
