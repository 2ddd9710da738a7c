"""Checks that keep an import or export from making Apache Kafka delete records.

When a leader starts copying, it moves the log start offset to the first remote segment that its
metadata manager lists, or to its local log if there is none. It then deletes every segment below
that offset.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from aquifer_client.kafka.reads import EARLIEST_LOCAL
from aquifer_client.topic_metadata.records import Segment
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.health.audit import OffsetEvidence, audit_offsets

from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.kafka.settings import Security, parse_addresses, security_of
from aquifer_admin.metadata_topic.moving import FINISHED, PartitionKey, SegmentKey, partition_key

type Offsets = Mapping[PartitionKey, int | None]
"""An offset for each partition; None for one whose leader did not answer."""

COPYING_IS_ON: Final = (
    "copying is on, so Kafka's manager would miss later segments and delete their records; set"
    " remote.log.copy.disable=true, local.retention.ms=-2 and local.retention.bytes=-2, and export again"
)

_NO_LEADER: Final = "its leader did not report its offsets; repeat when the partition is online"


def unsafe_to_import(
    segments: Mapping[SegmentKey, Segment], log_starts: Offsets
) -> dict[SegmentKey, str]:
    """Returns the reason for each finished segment that Kafka might delete once it is imported.

    Kafka deletes a segment that ends below the log start. A segment is also unsafe if the log start
    is unknown.
    """
    refused = {}
    for key, segment in segments.items():
        if segment.state != FINISHED:
            continue
        where = partition_key(segment)
        topic, number = where.topic, where.partition
        log_start = log_starts.get(where, 0)
        if log_start is None:
            refused[key] = f"{topic}-{number}: {_NO_LEADER}"
        elif segment.end_offset < log_start:
            refused[key] = (
                f"{topic}-{number} starts at offset {log_start}, so Kafka would delete this segment"
                f" ({segment.start_offset} to {segment.end_offset}); ignore this if it has expired,"
                " or else keep its objects, which are the only copy"
            )
    return refused


def unsafe_to_switch(
    segments: Iterable[Segment], log_starts: Offsets, local_starts: Offsets
) -> dict[PartitionKey, str]:
    """Returns the reason for each partition that could lose records under Kafka's own manager.

    A partition of `log_starts` is unsafe if the finished `segments` do not cover its tiered
    offsets, or if its leader did not report its offsets. `local_starts` has the start of each local
    log.
    """
    finished: defaultdict[PartitionKey, list[Segment]] = defaultdict(list)
    for segment in segments:
        if segment.state == FINISHED:
            finished[partition_key(segment)].append(segment)
    reasons = {}
    for where, log_start in log_starts.items():
        local_start = local_starts.get(where, 0)
        if log_start is None or local_start is None:
            reasons[where] = f"partition {where.partition}: {_NO_LEADER}"
        elif gap := _first_gap(finished[where], log_start, local_start):
            reasons[where] = (
                f"partition {where.partition}: no segment holds the tiered offsets {gap[0]} to {gap[-1]};"
                " check --metadata, or run `aquifer metadata rebuild --segments-only`, and export again"
            )
    return reasons


async def read_local_starts(
    properties: Mapping[str, str], partitions: Collection[PartitionKey], timeout_s: float
) -> Offsets | None:
    """Returns the offset at which each partition's local log starts on its leader.

    librdkafka cannot ask for that offset, so this uses Aquifer's own client. Returns None if that
    client does not support the security properties.
    """
    # Imported on use: kio and aiokafka would slow down the start of every command.
    from aquifer_client.kafka.wire import Connections  # noqa: PLC0415

    try:
        security = Security({"security.protocol": "PLAINTEXT", **security_of(properties)}, None)
    except InvalidConfigurationError:
        return None
    seeds = parse_addresses(properties["bootstrap.servers"])
    connections = Connections(security, timeout_s)
    names = {(key.topic, key.partition): key for key in partitions}
    try:
        cluster = KafkaCluster(connections, seeds, timeout_s, "repeat the command")
        found = await cluster.offsets(names, EARLIEST_LOCAL)
    finally:
        await connections.close()
    return {
        names[key]: offset if isinstance(offset, int) else None for key, offset in found.items()
    }


def _first_gap(segments: Sequence[Segment], log_start: int, local_start: int) -> range:
    """Returns the first range of tiered offsets that no segment holds, or an empty range."""
    # The segments must cover the offsets below the local log. They must also cover the offsets
    # below the last segment, because Kafka would skip a gap there even if its records were still
    # local.
    end = max([local_start, *(segment.start_offset for segment in segments)])
    # The leader epoch, -1, is ignored because no lineage is given.
    held = [(-1, range(segment.start_offset, segment.end_offset + 1)) for segment in segments]
    lost = audit_offsets(OffsetEvidence(tiered=range(log_start, end), segments=held)).lost
    return lost[0] if lost else range(0)
