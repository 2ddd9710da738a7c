"""Read-only Kafka requests that several parts of the project share.

Each function sends one request through `ask`, without a retry, and returns the rows of the response
with their error codes. The caller decides what a code means and what its remedy is. A partition
that the broker omits has no row.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from aquifer_client.kafka.brokers import Address, Ask

if TYPE_CHECKING:
    from kio.schema.describe_configs.v4.response import DescribeConfigsResult
    from kio.schema.errors import ErrorCode
    from kio.schema.fetch.v13.response import PartitionData
    from kio.schema.list_offsets.v9.response import ListOffsetsPartitionResponse
    from kio.schema.metadata.v12.response import MetadataResponse
    from kio.schema.offset_for_leader_epoch.v4.response import EpochEndOffset

# The timestamps that have a special meaning in ListOffsets.
LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3
EARLIEST_LOCAL: Final = -4
LATEST_TIERED: Final = -5

# The replica ids of clients. For a debugging client, a log ends at its last record and not at the high watermark.
CONSUMER: Final = -1
DEBUGGING_CLIENT: Final = -2

# The resource types of DescribeConfigs.
TOPIC_RESOURCE: Final = 2
BROKER_RESOURCE: Final = 4
GROUP_RESOURCE: Final = 32


class KafkaPartition(NamedTuple):
    """A partition, and what the caller knows about it.

    Attributes:
        topic_id: Fetch needs the id. The other requests name the topic.
        leader_epoch: A broker that has another epoch refuses the request. -1 turns that check off.
    """

    topic: str
    number: int
    topic_id: UUID | None = None
    leader: Address | None = None
    leader_epoch: int = -1


class Fetched(NamedTuple):
    """A response to Fetch. The error code is that of the whole request."""

    error_code: ErrorCode
    rows: dict[KafkaPartition, PartitionData]
    throttle_s: float


async def metadata(ask: Ask, names: Iterable[str] | None) -> MetadataResponse:
    """Describes the brokers and some topics, or all topics for None. It never creates a topic."""
    response: MetadataResponse = await ask(
        "metadata",
        topics=None if names is None else [{"name": name, "topic_id": None} for name in names],
        allow_auto_topic_creation=False,
        include_topic_authorized_operations=False,
    )
    return response


async def describe_configs(
    ask: Ask,
    resource_type: int,
    names: Iterable[str],
    keys: Sequence[str] | None = None,
    *,
    include_synonyms: bool = False,
) -> list[DescribeConfigsResult]:
    """Reads the effective configs of topics, brokers or groups. Without `keys` it reads all configs."""
    resources = [
        {"resource_type": resource_type, "resource_name": name, "configuration_keys": keys}
        for name in names
    ]
    response = await ask("describe_configs", resources=resources, include_synonyms=include_synonyms)
    return list(response.results)


async def list_offsets(
    ask: Ask,
    partitions: Collection[KafkaPartition],
    timestamp_ms: int,
    *,
    committed: bool = False,
    replica_id: int = CONSUMER,
) -> dict[KafkaPartition, ListOffsetsPartitionResponse]:
    """Lists each partition's first offset at or after a time, or the offset that a special timestamp stands for.

    With `committed`, a log ends at the last stable offset instead of the high watermark.
    """

    def entry(partition: KafkaPartition) -> dict[str, int]:
        return {
            "partition_index": partition.number,
            "current_leader_epoch": partition.leader_epoch,
            "timestamp": timestamp_ms,
        }

    response = await ask(
        "list_offsets",
        replica_id=replica_id,
        isolation_level=int(committed),
        topics=[
            {"name": name, "partitions": list(map(entry, of_topic))}
            for name, of_topic in partitions_by_topic(partitions).items()
        ],
    )
    rows = {
        (topic.name, row.partition_index): row
        for topic in response.topics
        for row in topic.partitions
    }
    return _matched(partitions, lambda partition: rows.get((partition.topic, partition.number)))


async def epoch_ends(
    ask: Ask, epochs: Mapping[KafkaPartition, int]
) -> dict[KafkaPartition, EpochEndOffset]:
    """Returns, for each partition, the leader's last epoch at or below the given one, and its end offset.

    Both are -1 if the leader does not know them.
    """

    def entry(partition: KafkaPartition) -> dict[str, int]:
        return {
            "partition": partition.number,
            "current_leader_epoch": partition.leader_epoch,
            "leader_epoch": epochs[partition],
        }

    response = await ask(
        "offset_for_leader_epoch",
        replica_id=CONSUMER,
        topics=[
            {"topic": name, "partitions": list(map(entry, of_topic))}
            for name, of_topic in partitions_by_topic(epochs).items()
        ],
    )
    rows = {
        (topic.topic, row.partition): row for topic in response.topics for row in topic.partitions
    }
    return _matched(epochs, lambda partition: rows.get((partition.topic, partition.number)))


async def fetch(
    ask: Ask,
    offsets: Mapping[KafkaPartition, int],
    max_bytes: int,
    *,
    wait_s: float,
    committed: bool,
) -> Fetched:
    """Fetches batches from the offsets on, without a fetch session. Each partition gets an equal share of `max_bytes`.

    With `committed`, a log ends at the last stable offset instead of the high watermark.
    """

    def entry(partition: KafkaPartition) -> dict[str, int]:
        return {
            "partition": partition.number,
            "current_leader_epoch": partition.leader_epoch,
            "fetch_offset": offsets[partition],
            "partition_max_bytes": max_bytes // len(offsets),
        }

    response = await ask(
        "fetch",
        max_wait=timedelta(seconds=wait_s),
        min_bytes=1,
        max_bytes=max_bytes,
        isolation_level=int(committed),
        topics=[
            {"topic_id": of_topic[0].topic_id, "partitions": list(map(entry, of_topic))}
            for of_topic in partitions_by_topic(offsets).values()
        ],
        forgotten_topics_data=(),
    )
    rows = {
        (topic.topic_id, row.partition_index): row
        for topic in response.responses
        for row in topic.partitions
    }
    return Fetched(
        response.error_code,
        _matched(offsets, lambda partition: rows.get((partition.topic_id, partition.number))),
        response.throttle_time.total_seconds(),
    )


def partitions_by_topic(partitions: Iterable[KafkaPartition]) -> dict[str, list[KafkaPartition]]:
    """Groups partitions as requests list them, and keeps their order."""
    found = defaultdict(list)
    for partition in partitions:
        found[partition.topic].append(partition)
    return found


def _matched[R](
    partitions: Iterable[KafkaPartition], row_of: Callable[[KafkaPartition], R | None]
) -> dict[KafkaPartition, R]:
    """Pairs the partitions of a request with their rows in the response."""
    return {partition: row for partition in partitions if (row := row_of(partition)) is not None}
