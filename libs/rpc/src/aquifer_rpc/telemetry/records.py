"""The span attributes by which the traces of the same records find one another."""

from aquifer_core.ids import TopicIdPartition

from aquifer_rpc.telemetry import semconv


def partition_attributes(partition: TopicIdPartition) -> dict[str, str | int]:
    """Returns the span attributes for topic, topic id and partition."""
    return {
        semconv.TOPIC.key: partition.topic,
        semconv.TOPIC_ID.key: str(partition.topic_id),
        semconv.PARTITION.key: partition.partition,
    }


def offset_attributes(start_offset: int, end_offset: int) -> dict[str, str | int]:
    """Returns the span attributes for a range of offsets, both inclusive. An empty range has none."""
    if not 0 <= start_offset <= end_offset:
        return {}
    return {semconv.START_OFFSET.key: start_offset, semconv.END_OFFSET.key: end_offset}
