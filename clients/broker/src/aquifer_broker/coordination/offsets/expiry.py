"""Which offsets a group's state allows to expire (KIP-211, KIP-496)."""

from collections.abc import Sequence

from aquifer_core.cluster_metadata.offset_expiry import DueOffsets, OffsetExpiry

from aquifer_broker.coordination.usage import GroupUsage


def plan_expiry(
    usage: GroupUsage | None,
    due: Sequence[DueOffsets],
    *,
    retention_ms: int,
    expiry_time_ms: int,
    now_ms: int,
) -> OffsetExpiry:
    """Selects the topics among `due` whose offsets may expire, because no member may be reading them.

    The store checks each offset's age again. An empty group also keeps its offsets until it has
    been empty for the retention time, because consumers of a quiet topic do not commit. That rule
    does not protect an offset whose commit named a retention of its own.

    Args:
        usage: None if there is no group. If its `topics` are unknown (None), nothing expires.
        due: The group's old offsets, by topic.
        retention_ms: The default retention.
        expiry_time_ms: The time against which ages are measured.
        now_ms: This broker's own time.
    """
    subscribed = frozenset() if usage is None else usage.topics
    empty_since_ms = usage.empty_since_ms if usage and usage.is_empty else None
    emptied_recently = empty_since_ms is not None and expiry_time_ms - empty_since_ms < retention_ms
    expiring_topics = []
    for offsets in due:
        may_be_read = subscribed is None or offsets.topic in subscribed
        is_past_default_retention = offsets.by_default_retention and not emptied_recently
        if not may_be_read and (offsets.by_own_retention or is_past_default_retention):
            expiring_topics.append(offsets.topic)
    return OffsetExpiry(
        topics=tuple(expiring_topics),
        expiry_time_ms=expiry_time_ms,
        retention_ms=None if emptied_recently else retention_ms,
        now_ms=now_ms,
    )
