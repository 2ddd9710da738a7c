"""Table definitions; a test keeps them in sync with `migrations/`."""

from typing import Any

from sqlalchemy import (
    BigInteger,
    Boolean,
    Column,
    DateTime,
    Double,
    ForeignKeyConstraint,
    Identity,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    SmallInteger,
    Table,
    Text,
    Uuid,
    text,
)
from sqlalchemy.dialects.postgresql import ARRAY, JSONB
from sqlalchemy.schema import SchemaItem

from aquifer_metadata.adapters.postgres.client_text import ClientText

metadata = MetaData()


def _table(name: str, *items: SchemaItem, **options: Any) -> Table:
    return Table(name, metadata, *items, **options)


def _partition_key() -> tuple[Column[Any], ...]:
    return (
        Column("topic_id", Uuid, primary_key=True),
        Column("partition", Integer, primary_key=True, autoincrement=False),
    )


# --- remote log segments -------------------------------------------------------------------------

remote_log_partition = _table(
    "remote_log_partition",
    *_partition_key(),
    Column("topic", Text, nullable=False),
    Column("highest_leader_epoch", Integer, nullable=False),
    Column("earliest_log_offset", BigInteger),
    Column("delete_state", SmallInteger),
    Column("version", BigInteger, nullable=False),
    Column("delete_event_timestamp_ms", BigInteger),
    Column("delete_broker_id", Integer),
    Column("history_from_version", BigInteger),
    Column("history_from_ms", BigInteger),
    # The last generation given to a replacement. Only that replacement can be committed.
    Column("generation", BigInteger, nullable=False, server_default="0"),
    # The grace period of the segments when a broker node's topic last had its tiering switched off.
    Column("untiered_grace_ms", BigInteger),
    # Nearly always empty, whatever the number of partitions and of those that were deleted.
    Index(
        "remote_log_partition_deleting",
        "topic_id",
        "partition",
        postgresql_where=text("delete_state = 0 OR delete_state = 1"),
    ),
    Index(
        "remote_log_partition_deleted",
        "delete_event_timestamp_ms",
        postgresql_where=text("delete_state = 2"),
    ),
)

remote_log_segment = _table(
    "remote_log_segment",
    Column("segment_id", Uuid, primary_key=True),
    Column("topic_id", Uuid, nullable=False),
    Column("partition", Integer, nullable=False),
    Column("start_offset", BigInteger, nullable=False),
    Column("end_offset", BigInteger, nullable=False),
    Column("broker_id", Integer, nullable=False),
    Column("max_timestamp_ms", BigInteger, nullable=False),
    Column("event_timestamp_ms", BigInteger, nullable=False),
    Column("segment_size_bytes", BigInteger, nullable=False),
    Column("state", SmallInteger, nullable=False),
    Column("leader_epochs", ARRAY(Integer), nullable=False),
    Column("leader_epoch_offsets", ARRAY(BigInteger), nullable=False),
    Column("custom_metadata", LargeBinary),
    Column("txn_index_empty", Boolean, nullable=False),
    Column("writer_leader_epoch", Integer),
    Column("version", BigInteger, nullable=False),
    Column("created_at_ms", BigInteger, nullable=False),
    Column("updated_at_ms", BigInteger, nullable=False),
    Column("rewrite", JSONB(none_as_null=True)),
    # Retention leaves a replaced segment until then.
    Column("kept_until", DateTime(timezone=True)),
    Index("remote_log_segment_by_offset", "topic_id", "partition", "start_offset", "segment_id"),
    Index("remote_log_segment_by_version", "topic_id", "partition", "version"),
    Index("remote_log_segment_deleting", "segment_id", postgresql_where=text("state = 2")),
    Index(
        "remote_log_segment_future",
        "max_timestamp_ms",
        postgresql_where=text("max_timestamp_ms > created_at_ms + 3600000"),
    ),
)

remote_store = _table(
    "remote_store",
    Column("id", SmallInteger, primary_key=True, autoincrement=False),
    Column("store_id", Text, nullable=False),
    Column("location", Text, nullable=False),
)

remote_log_segment_epoch = _table(
    "remote_log_segment_epoch",
    *_partition_key(),
    Column("leader_epoch", Integer, primary_key=True, autoincrement=False),
    Column("segment_id", Uuid, primary_key=True),
    Column("start_offset", BigInteger, nullable=False),
    Column("end_offset", BigInteger, nullable=False),
    Column("txn_index_empty", Boolean, nullable=False),
    Column("referenced", Boolean, nullable=False),
    Column("finished_version", BigInteger),
)
Index(
    "remote_log_segment_epoch_lookup",
    remote_log_segment_epoch.c.topic_id,
    remote_log_segment_epoch.c.partition,
    remote_log_segment_epoch.c.leader_epoch,
    remote_log_segment_epoch.c.start_offset,
    unique=True,
    postgresql_where=remote_log_segment_epoch.c.referenced,
    postgresql_include=["end_offset", "segment_id"],
)
# Empty for topics without transactions, so checking them for aborts is cheap.
Index(
    "remote_log_segment_epoch_with_transactions",
    remote_log_segment_epoch.c.topic_id,
    remote_log_segment_epoch.c.partition,
    remote_log_segment_epoch.c.leader_epoch,
    remote_log_segment_epoch.c.start_offset,
    postgresql_where=text("referenced AND NOT txn_index_empty"),
)
# Copies covered by a larger one; nearly always empty.
Index(
    "remote_log_segment_epoch_displaced",
    remote_log_segment_epoch.c.topic_id,
    remote_log_segment_epoch.c.partition,
    remote_log_segment_epoch.c.leader_epoch,
    remote_log_segment_epoch.c.start_offset,
    postgresql_where=text("finished_version IS NOT NULL AND NOT referenced"),
)

# The trigger `keep_recent_epochs` leaves a partition its last 32 rows. A leader looks for the
# latest epoch that has a copy.
remote_log_epoch = _table(
    "remote_log_epoch",
    *_partition_key(),
    Column("leader_epoch", Integer, primary_key=True, autoincrement=False),
    Column("highest_offset", BigInteger, nullable=False),
)

remote_log_segment_event = _table(
    "remote_log_segment_event",
    Column("sequence", BigInteger, Identity(), primary_key=True),
    Column("topic_id", Uuid, nullable=False),
    Column("partition", Integer, nullable=False),
    Column("version", BigInteger, nullable=False),
    Column("timestamp_ms", BigInteger, nullable=False),
    Column("segment_id", Uuid),
    Column("from_state", SmallInteger),
    Column("to_state", SmallInteger),
    Column("broker_id", Integer),
    Column("event_timestamp_ms", BigInteger),
    Column("custom_metadata", LargeBinary),
    Column("leader_epoch", Integer),
    Column("reason", Text, nullable=False),
    Column("trace_id", Text, nullable=False),
    Column("delete_state", SmallInteger),
    Column("earliest_log_offset", BigInteger),
    Column("gone_segment", JSONB),
    Index("remote_log_segment_event_by_version", "topic_id", "partition", "version"),
    Index("remote_log_segment_event_by_segment", "segment_id", "sequence"),
)

# --- the cluster ---------------------------------------------------------------------------------

cluster = _table(
    "cluster",
    Column("id", SmallInteger, primary_key=True, autoincrement=False),
    Column("cluster_id", Text, nullable=False),
    Column("version", BigInteger, nullable=False),
    Column("wal_epoch", BigInteger, nullable=False, server_default="0"),
    Column("wal_floor", BigInteger, nullable=False, server_default="-1"),
    Column("wal_epoch_ms", BigInteger, nullable=False, server_default="30000"),
    Column("access_version", BigInteger, nullable=False, server_default="0"),
    Column("access_suspended", Boolean, nullable=False, server_default="false"),
    Column("quota_version", BigInteger, nullable=False, server_default="0"),
    Column("removed_broker_epoch", BigInteger, nullable=False, server_default="0"),
    # Whether the last broker that was removed denied what no ACL allows.
    Column("removed_broker_enforced_acls", Boolean),
    # `new`, `refused` or `admitted`; see `AdmitNewCluster`.
    Column("admission", Text, nullable=False, server_default="admitted"),
    Column("defaults", JSONB, nullable=False, server_default="[]"),
    Column("defaults_change_at", DateTime(timezone=True)),
    # When the deletion of the last forgotten topic finished.
    Column("forgotten_ms", BigInteger, nullable=False, server_default="0"),
    # The cluster level; see `aquifer_core.upgrade.level`.
    Column("level", Integer, nullable=False, server_default="1"),
    # Always true, and only for `previous_release`.
    Column("trash_by_default", Boolean, nullable=False, server_default="true"),
    # The number of versions that only began a WAL epoch.
    Column("idle_versions", BigInteger, nullable=False, server_default="0"),
    # No transaction coordinator remembers a higher leader epoch of a deleted topic.
    Column("deleted_leader_epoch", Integer, nullable=False, server_default="-1"),
)

cluster_change = _table(
    "cluster_change",
    Column("version", BigInteger, primary_key=True, autoincrement=False),
    Column("broker_ids", ARRAY(Integer), nullable=False),
    Column("topic_ids", ARRAY(Uuid), nullable=False),
    Column("deleted_topic_ids", ARRAY(Uuid), nullable=False),
    Column("broker_configs", ARRAY(Text), nullable=False),
    # Partition numbers by topic id, for those of `topic_ids` of which nothing else changed.
    Column("partitions", JSONB(none_as_null=True)),
)

broker = _table(
    "broker",
    Column("broker_id", Integer, primary_key=True, autoincrement=False),
    Column("incarnation", Text, nullable=False),
    Column("replaced_incarnations", ARRAY(Text), nullable=False),
    Column("broker_epoch", BigInteger, nullable=False),
    Column("endpoints", JSONB, nullable=False),
    Column("rack", Text, nullable=False),
    Column("broker_log_address", Text, nullable=False),
    Column("log_dirs", ARRAY(Text), nullable=False),
    Column("alive", Boolean, nullable=False),
    Column("lease_expires_at", DateTime(timezone=True), nullable=False),
    Column("features", ARRAY(Text), nullable=False, server_default="{}"),
    Column("topic_defaults", JSONB(none_as_null=True)),
    Index("broker_alive_by_lease", "lease_expires_at", postgresql_where=text("alive")),
)

broker_claim = _table(
    "broker_claim",
    Column("broker_id", Integer, primary_key=True, autoincrement=False),
    Column("incarnation", Text, nullable=False),
    Column("lock_id", Text, nullable=False),
    Column("expires_at", DateTime(timezone=True), nullable=False),
)

clock_skew = _table(
    "clock_skew",
    Column("process", Text, primary_key=True),
    Column("skew_ms", BigInteger, nullable=False),
    Column("reported_at", DateTime(timezone=True), nullable=False),
)

process = _table(
    "process",
    Column("process_id", BigInteger, primary_key=True, autoincrement=False),
    Column("service", Text, nullable=False),
    Column("state", Text, nullable=False),
    Column("report", LargeBinary, nullable=False),
    Column("started_at", DateTime(timezone=True), nullable=False),
    Column("reported_at", DateTime(timezone=True), nullable=False),
)

# Only for `previous_release`.
older_process = _table(
    "older_process",
    Column("caller", Text, primary_key=True),
    Column("seen_at", DateTime(timezone=True), nullable=False),
    Column("release", Text, nullable=False, server_default="0.3.0"),
)

topic = _table(
    "topic",
    Column("topic_id", Uuid, primary_key=True),
    Column("name", Text, nullable=False, unique=True),
    Column("collision_name", Text, nullable=False, unique=True),
    Column("configs", JSONB, nullable=False),
    # True if the request named an id that was not in the trash, so an erased topic may have had it.
    Column("has_given_id", Boolean, nullable=False, server_default="false"),
    # Its expiration is paused because it has left the trash, which is no reason to keep WAL files.
    Column("paused_by_restore", Boolean, nullable=False, server_default="false"),
    Index(
        "topic_converting",
        "topic_id",
        postgresql_where=text("configs ? 'aquifer.diskless.conversion'"),
    ),
    Index(
        "topic_paused", "topic_id", postgresql_where=text("configs ? 'aquifer.expiration.paused'")
    ),
    Index("topic_linked", "topic_id", postgresql_where=text("configs ? 'aquifer.linked.topic'")),
    Index("topic_diskless", "topic_id", postgresql_where=text("configs ? 'diskless.enable'")),
    Index(
        "topic_of_metadata",
        "topic_id",
        postgresql_where=text("configs ? 'aquifer.metadata.topic.state'"),
    ),
)

topic_partition = _table(
    "topic_partition",
    *_partition_key(),
    Column("replicas", ARRAY(Integer), nullable=False),
    Column("isr", ARRAY(Integer), nullable=False),
    Column("leader", Integer, nullable=False),
    Column("leader_epoch", Integer, nullable=False),
    Column("partition_epoch", Integer, nullable=False),
    Column("target_replicas", ARRAY(Integer), nullable=False),
    Column("original_replicas", ARRAY(Integer), nullable=False, server_default="{}"),
    Column("offline_replicas", ARRAY(Integer), nullable=False, server_default="{}"),
    Column("last_known_isr", ARRAY(Integer), nullable=False, server_default="{}"),
    Column("log_ends", JSONB, nullable=False, server_default="{}"),
    Column("leader_recovering", Boolean, nullable=False, server_default="false"),
    # That of its `coordinated_log`, for the watch.
    Column("shard", Integer, nullable=False, server_default="0"),
    Column("directories", JSONB, nullable=False, server_default="{}"),
    Column("missing_replicas", JSONB, nullable=False, server_default="{}"),
    Column("min_resume_offset", BigInteger, nullable=False, server_default="0"),
    # The last high watermark that a leader has reported. It is not in `partition_bounds`, where it
    # could hide a fall from the audit.
    Column("reported_end", BigInteger, nullable=False, server_default="0"),
    # The latest leader recoveries as [leader epoch, resume offset], newest first.
    Column("resumed_at", JSONB, nullable=False, server_default="[]"),
    Index("topic_partition_by_leader", "leader"),
    Index("topic_partition_by_replica", "replicas", postgresql_using="gin"),
)

deleted_topic = _table(
    "deleted_topic",
    Column("topic_id", Uuid, primary_key=True),
    Column("name", Text, nullable=False),
    Column("configs", JSONB, nullable=False),
    # Empty if the topic is hidden. Otherwise the replicas, ISR, epochs and known bounds of each
    # partition, in the order of their numbers.
    Column("partitions", JSONB, nullable=False),
    # The topic's former rows in `group_offset` and `share_state`.
    Column("group_offsets", JSONB, nullable=False),
    Column("share_states", JSONB, nullable=False),
    Column("deleted_ms", BigInteger, nullable=False),
    Column("kept_until_ms", BigInteger, nullable=False),
    # The topic whose trashed segments this one receives; set only during that restore.
    Column("restored_from", Uuid),
)

# The fields of `KeptStart`, for the partitions whose log start has risen. Stored by 0.7.0: a row
# from a manifest has no topic. Stored by 0.6.0: none has.
kept_start = _table(
    "kept_start",
    *_partition_key(),
    Column("start_offset", BigInteger, nullable=False),
    Column("steps", JSONB, nullable=False),
    Column("topic", Text),
)

# The fields of `TrashedEnd`, for the partitions of which a rebuild has found segments in the trash.
trashed_end = _table(
    "trashed_end",
    *_partition_key(),
    Column("end_offset", BigInteger, nullable=False),
    Column("deleted_ms", BigInteger, nullable=False),
    Column("keep_ms", BigInteger, nullable=False),
)

# The last restore of a topic to each name, and its last erasure, whose name is empty. `request` is a `TrashRequest`.
trash_request = _table(
    "trash_request",
    Column("topic_id", Uuid, primary_key=True),
    Column("new_name", Text, primary_key=True),
    Column("topic", Text, nullable=False),
    Column("request", LargeBinary, nullable=False),
    Column("is_open", Boolean, nullable=False),
    Column("updated_ms", BigInteger, nullable=False),
    # The id of the new topic, until it has all its segments.
    Column("unserved_id", Uuid),
)

conversion_report = _table(
    "conversion_report",
    *_partition_key(),
    Column("conversion", Text, nullable=False),
    Column("leader_epoch", Integer, nullable=False),
    Column("waits_for", Text, nullable=False),
    Column("tiered_offset", BigInteger, nullable=False),
    Column("target_offset", BigInteger, nullable=False),
    Column("changed_ms", BigInteger, nullable=False),
    # Set once a sealed log is tiered. It ends at `target_offset`.
    Column("log_start_offset", BigInteger),
    Column("released_epoch", Integer),
    Column("producers", LargeBinary),
    # The leader epoch if the leader has the log from its start, or -1 once any leader has not.
    Column("whole_log_epoch", Integer),
)

broker_config = _table(
    "broker_config",
    Column("name", Text, primary_key=True),
    Column("configs", JSONB, nullable=False),
)

group_offset = _table(
    "group_offset",
    Column("group_id", ClientText, primary_key=True),
    Column("topic", Text, primary_key=True),
    Column("partition", Integer, primary_key=True, autoincrement=False),
    Column("offset", BigInteger, nullable=False),
    Column("leader_epoch", Integer, nullable=False),
    Column("metadata", ClientText, nullable=False),
    Column("commit_timestamp_ms", BigInteger, nullable=False),
    Column("retention_ms", BigInteger),
    # When the retention started; null until a coordinator that stores its groups has seen the offset.
    Column("retained_from_ms", BigInteger),
    Column("topic_id", Uuid),
    # A first or a lower offset sets it to 0, and then to the number of a manifest that will have
    # the offset. Null once no rebuild would undo the offset.
    Column("awaited_sequence", BigInteger),
    Index("group_offset_by_partition", "topic", "partition"),
)

group_state = _table(
    "group_state",
    Column("group_id", ClientText, primary_key=True),
    Column("version", BigInteger, nullable=False),
    Column("document", Text, nullable=False),
)

share_state = _table(
    "share_state",
    Column("group_id", ClientText, primary_key=True),
    *_partition_key(),
    Column("start_offset", BigInteger, nullable=False),
    Column("ranges", JSONB, nullable=False),
    Column("token", BigInteger, nullable=False, server_default="0"),
    Column("sequence", BigInteger, nullable=False, server_default="0"),
    Index("share_state_by_partition", "topic_id", "partition"),
)

producer_id_block = _table(
    "producer_id_block",
    Column("id", SmallInteger, primary_key=True, autoincrement=False),
    Column("next_producer_id", BigInteger, nullable=False),
)

# Only for `previous_release`.
transaction_state = _table(
    "transaction_state",
    Column("transactional_id", Text, primary_key=True),
    Column("producer_id", BigInteger, nullable=False),
    Column("producer_epoch", Integer, nullable=False),
    Column("timeout_ms", BigInteger, nullable=False),
    Column("state", Text, nullable=False),
    Column("partitions", JSONB, nullable=False),
    Column("start_timestamp_ms", BigInteger, nullable=False),
    Column("version", BigInteger, nullable=False),
)

UNFINISHED_TRANSACTION = "phase IN ('Ongoing', 'PrepareCommit', 'PrepareAbort')"

# One row for each id; see `engine.versioned_rows`.
transaction_log = _table(
    "transaction_log",
    Column("transactional_id", ClientText, primary_key=True),
    # Producer id and epoch.
    Column("producer", ARRAY(BigInteger), nullable=False),
    Column("previous_producer", ARRAY(BigInteger), nullable=False),
    Column("marker_producer", ARRAY(BigInteger), nullable=False),
    Column("phase", Text, nullable=False),
    Column("partitions", JSONB, nullable=False),
    Column("cluster_version", BigInteger, nullable=False),
    Column("has_offsets", Boolean, nullable=False),
    Column("timed_out", Boolean, nullable=False),
    Column("timeout_ms", BigInteger, nullable=False),
    Column("started_ms", BigInteger, nullable=False),
    Column("updated_ms", BigInteger, nullable=False),
    Column("coordinator_epoch", Integer, nullable=False),
    Column("version", BigInteger, primary_key=True, autoincrement=False),
    Column("last_ended", LargeBinary, nullable=False, server_default=""),
    Column("decided_epoch", Integer, nullable=False, server_default="0"),
    # A finished transaction has partitions only if a rebuild restored its decision.
    Index(
        "transaction_log_unsettled",
        "transactional_id",
        postgresql_where=text(f"{UNFINISHED_TRANSACTION} OR partitions <> '[]'"),
    ),
    Index(
        "transaction_log_finished",
        "updated_ms",
        postgresql_where=text(f"NOT ({UNFINISHED_TRANSACTION})"),
    ),
)

pending_group_offset = _table(
    "pending_group_offset",
    Column("transactional_id", ClientText, primary_key=True),
    Column("group_id", ClientText, primary_key=True),
    *_partition_key(),
    Column("offset", BigInteger, nullable=False),
    Column("leader_epoch", Integer, nullable=False),
    Column("metadata", ClientText, nullable=False),
    Column("commit_timestamp_ms", BigInteger, nullable=False),
    Index("pending_group_offset_by_group", "group_id"),
)

task_pause = _table(
    "task_pause",
    Column("topic", Text, primary_key=True),
    # A whole topic uses the zero id and partition -1.
    *_partition_key(),
    Column("since_ms", BigInteger, nullable=False),
    Column("paused_by", Text, nullable=False),
    Column("reason", Text, nullable=False),
)

# --- recovery ------------------------------------------------------------------------------------

cluster_recovery = _table(
    "cluster_recovery",
    Column("id", SmallInteger, primary_key=True, autoincrement=False),
    Column("manifest_sequence", BigInteger, nullable=False),
    Column("outdated", Boolean, nullable=False),
    Column("awaited_brokers", ARRAY(Integer), nullable=False),
    Column("cluster_id_unknown", Boolean, nullable=False),
    Column("excluded_topic_ids", ARRAY(Uuid), nullable=False),
    Column("unproven_topic_ids", ARRAY(Uuid), nullable=False, server_default="{}"),
    Column("storage_claims", Boolean, nullable=False, server_default="false"),
    # The sequence number of the last export, and a digest of its content.
    Column("manifest_digest", Text),
)

# One row, which a storage service adds; see `recovery.awaited`.
awaited_manifest = _table(
    "awaited_manifest",
    Column("id", SmallInteger, primary_key=True, autoincrement=False),
    Column("wanted_sequence", BigInteger, nullable=False, server_default="0"),
    Column("stored_sequence", BigInteger, nullable=False, server_default="0"),
    Column("overdue_since", DateTime(timezone=True)),
    Column("claimed_until", DateTime(timezone=True)),
)

# One row for each rebuild, by the version of its restore. `files` is a `ReadWalFiles`.
read_wal_files = _table(
    "read_wal_files",
    Column("version", BigInteger, primary_key=True, autoincrement=False),
    Column("files", LargeBinary, nullable=False),
)

# Written by triggers; see `engine.change_marks`.
change_mark = _table(
    "change_mark",
    Column("subject", Text, primary_key=True),
    Column("xid", BigInteger, primary_key=True, autoincrement=False),
    Column("group_id", ClientText, primary_key=True),
    Column("topic", Text, primary_key=True),
)

offset_gap = _table(
    "offset_gap",
    *_partition_key(),
    Column("start_offset", BigInteger, primary_key=True, autoincrement=False),
    Column("end_offset", BigInteger, nullable=False),
    Column("accepted", Boolean, nullable=False),
)

partition_bounds = _table(
    "partition_bounds",
    *_partition_key(),
    Column("start_offset", BigInteger, nullable=False, server_default="0"),
    Column("end_offset", BigInteger, nullable=False, server_default="0"),
    Column("leader_epoch", Integer, nullable=False, server_default="-1"),
    Column("basis", Text, nullable=False, server_default="unknown"),
    # Each loss is an array of the fields of `Loss`.
    Column("losses", JSONB, nullable=False, server_default="[]"),
    Column("version", BigInteger, nullable=False, server_default="1"),
    # An array of the fields of `Divergence`.
    Column("divergence", JSONB),
)

database_position = _table(
    "database_position",
    Column("writer", Text, primary_key=True),
    Column("number", BigInteger, nullable=False),
    Column("cluster_version", BigInteger, nullable=False),
    Index("database_position_by_number", "number"),
)

# Inherits from `database_position`, whose queries include it. One row for each writer; see `engine.versioned_rows`.
service_position = _table(
    "service_position",
    Column("writer", Text, primary_key=True),
    Column("number", BigInteger, primary_key=True, autoincrement=False),
    Column("cluster_version", BigInteger, nullable=False),
    Index("service_position_by_number", "number"),
)

recovery_report = _table(
    "recovery_report",
    Column("broker_id", Integer, primary_key=True, autoincrement=False),
    Column("logs", JSONB, nullable=False),
    Column("strays", JSONB, nullable=False, server_default="[]"),
)

wal_file = _table(
    "wal_file",
    Column("epoch", BigInteger, primary_key=True, autoincrement=False),
    Column("name", Text, primary_key=True),
    Column("size_bytes", BigInteger, nullable=False),
    Column("created_ms", BigInteger, nullable=False),
)

wal_pin = _table(
    "wal_pin",
    *_partition_key(),
    Column("name", Text, primary_key=True),
    Column("epoch", BigInteger, nullable=False),
    Column("topic", Text, nullable=False),
    Index("wal_pin_by_file", "name"),
)

acl = _table(
    "acl",
    Column("resource_type", SmallInteger, primary_key=True),
    Column("resource_name", Text, primary_key=True),
    Column("pattern_type", SmallInteger, primary_key=True),
    Column("principal", Text, primary_key=True),
    Column("host", Text, primary_key=True),
    Column("operation", SmallInteger, primary_key=True),
    Column("permission_type", SmallInteger, primary_key=True),
)

scram_credential = _table(
    "scram_credential",
    Column("name", Text, primary_key=True),
    Column("mechanism", Text, primary_key=True),
    Column("iterations", Integer, nullable=False),
    Column("salt", LargeBinary, nullable=False),
    Column("stored_key", LargeBinary, nullable=False),
    Column("server_key", LargeBinary, nullable=False),
)

# An empty name is the default user or client id if its flag is set, and otherwise no part of the quota.
client_quota = _table(
    "client_quota",
    Column("quota_type", Text, primary_key=True),
    Column("by_user", Boolean, primary_key=True),
    Column("user_name", Text, primary_key=True),
    Column("by_client_id", Boolean, primary_key=True),
    Column("client_id", Text, primary_key=True),
    Column("bytes_per_second", Double, nullable=False),
)

# --- the journal of the batch coordinators --------------------------------------------------------

# One row for each shard; see `engine.versioned_rows`.
journal_shard = _table(
    "journal_shard",
    Column("shard", Integer, primary_key=True, autoincrement=False),
    Column("term", BigInteger, nullable=False, server_default="0"),
    Column("owner", Text, nullable=False, server_default=""),
    Column("address", Text, nullable=False, server_default=""),
    Column("problem", Text, nullable=False, server_default=""),
    Column(
        "lease_expires_at",
        DateTime(timezone=True),
        nullable=False,
        server_default=text("to_timestamp(0)"),
    ),
    Column("head_sequence", BigInteger, primary_key=True, server_default="0"),
    Column("head_hash", LargeBinary, nullable=False),
    Column("checkpoint_sequence", BigInteger, nullable=False, server_default="0"),
    Column("floor", BigInteger, nullable=False, server_default="-1"),
    Column("load", Double, nullable=False, server_default="0"),
    Column("batches_per_s", Double, nullable=False, server_default="0"),
)

journal = _table(
    "journal",
    Column("shard", Integer, primary_key=True, autoincrement=False),
    Column("sequence", BigInteger, primary_key=True, autoincrement=False),
    Column("wal_epoch", BigInteger, nullable=False),
    Column("data", LargeBinary, nullable=False),
)

coordinated_log = _table(
    "coordinated_log",
    *_partition_key(),
    Column("shard", Integer, nullable=False),
    Column("leader_epoch", Integer, nullable=False, server_default="0"),
    Column("log_start_offset", BigInteger, nullable=False, server_default="0"),
    Column("released_offset", BigInteger, nullable=False, server_default="0"),
    Column("released_epoch", Integer, nullable=False, server_default="-1"),
    Column("end_offset", BigInteger, nullable=False, server_default="0"),
    Column("producers", LargeBinary, nullable=False, server_default=""),
    Column("producers_stored_at", DateTime(timezone=True)),
)

# The rows of a log count only while its `producers` is a stub. See `journal/producers.py`.
coordinated_producers = _table(
    "coordinated_producers",
    *_partition_key(),
    Column("sequence", BigInteger, primary_key=True, autoincrement=False),
    Column("snapshot", LargeBinary, nullable=False),
    ForeignKeyConstraint(
        ["topic_id", "partition"],
        ["coordinated_log.topic_id", "coordinated_log.partition"],
        name="coordinated_producers_log",
        ondelete="CASCADE",
    ),
)

coordinated_chunk = _table(
    "coordinated_chunk",
    *_partition_key(),
    Column("end_offset", BigInteger, primary_key=True, autoincrement=False),
    Column("start_offset", BigInteger, nullable=False),
    Column("first_wal_epoch", BigInteger, nullable=False),
    Column("last_wal_epoch", BigInteger, nullable=False),
    Column("entries", LargeBinary, nullable=False),
)

coordinator = _table(
    "coordinator",
    Column("address", Text, primary_key=True),
    Column("seen_at", DateTime(timezone=True), nullable=False),
    Column("impediment", Text, nullable=False, server_default=""),
    # Null for a coordinator that has not named its shards, and wants every one.
    Column("wanted", ARRAY(Integer)),
)

# --- Apache Kafka --------------------------------------------------------------------------------

kafka_broker = _table(
    "kafka_broker",
    Column("cluster_id", Text, primary_key=True),
    Column("broker_id", Integer, primary_key=True, autoincrement=False),
    Column("reported_at", DateTime(timezone=True), nullable=False),
    Column("topic_ids", ARRAY(Uuid), nullable=False),
    Column("report", LargeBinary, nullable=False),
    # The report's offsets were read at this time or later. Null for a broker's first report.
    Column("measured_at", DateTime(timezone=True)),
    # Random, and new with every stored report. Null makes the broker claim its topics and report its leaders again.
    Column("revision", BigInteger),
    # As in the report, which is too large to read for every listing of a read replica.
    Column("has_authorizer", Boolean),
)

kafka_topic = _table(
    "kafka_topic",
    Column("topic_id", Uuid, primary_key=True),
    Column("cluster_id", Text, nullable=False),
    # For a topic that only read replicas serve, the topic whose trashed segments it was made from.
    Column("restored_from", Uuid),
    Column("restored_name", Text),
)

# Each partition as its leader last reported it. The row stays if the broker's next report omits the partition.
kafka_partition = _table(
    "kafka_partition",
    *_partition_key(),
    Column("topic", Text, nullable=False),
    Column("leader_epoch", Integer, nullable=False),
    Column("log_start_offset", BigInteger, nullable=False),
    # As [leader epoch, start offset].
    Column("latest_epochs", JSONB, nullable=False),
)

# Has its one row only in the database of a read replica.
read_replica = _table(
    "read_replica",
    Column("id", SmallInteger, primary_key=True, autoincrement=False),
    Column("source_cluster_id", Text, nullable=False),
    Column("reported_at", DateTime(timezone=True), nullable=False),
    Column("report", LargeBinary, nullable=False),
)

link = _table(
    "link",
    Column("name", Text, primary_key=True),
    # A `StoredLink` message.
    Column("document", JSONB, nullable=False),
)

# What a rebuild does not need of a link. Times are the database's.
link_run = _table(
    "link_run",
    Column("name", Text, primary_key=True),
    Column("owner", Text, nullable=False),
    Column("claimed_ms", BigInteger, nullable=False),
    Column("report", LargeBinary),
    Column("reported_ms", BigInteger, nullable=False),
    Column("promotion", LargeBinary),
    Column("requested_ms", BigInteger),
)
