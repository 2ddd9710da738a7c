"""What a broker announces to the manager about a tiered partition."""

from dataclasses import dataclass

from aquifer_core.ids import TopicIdPartition


@dataclass(frozen=True, slots=True, kw_only=True)
class RewriteConfig:
    """The settings of a diskless topic by which its remote segments are merged and compacted."""

    segment_bytes: int
    index_interval_bytes: int
    file_delete_delay_ms: int
    compact: bool
    delete_retention_ms: int
    min_cleanable_dirty_ratio: float
    min_compaction_lag_ms: int
    max_compaction_lag_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicConfig:
    """Tiering settings of a topic, resolved against the broker's defaults. Negative retention is unlimited;
    a local retention of -2 uses the total. Only a diskless topic has `rewrite`.
    """

    remote_storage_enable: bool = True
    retention_ms: int = -1
    retention_bytes: int = -1
    local_retention_ms: int = -2
    local_retention_bytes: int = -2
    remote_log_copy_disable: bool = False
    remote_log_retention_minutes: int | None = None
    remote_log_retention_bytes: int | None = None
    expiration_paused: bool = False
    rewrite: RewriteConfig | None = None
    is_linked: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionRole:
    """A partition that a broker leads or follows; `leader_epoch` is the current leader's."""

    topic_id_partition: TopicIdPartition
    leader_epoch: int
    config: TopicConfig
    is_leader: bool = True
