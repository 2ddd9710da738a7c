"""The code that deletes, rewrites or rebuilds records, and why the simulation does not reach some of it. `--branches` measures it."""

MODULES = """
aquifer_admin.recovery aquifer_admin.trash
aquifer_broker.diskless.release aquifer_broker.log.compaction aquifer_broker.log.dirs.trash aquifer_broker.log.recovery
aquifer_broker.log.retention aquifer_broker.log.trash_keeper aquifer_broker.tiering.conversion aquifer_broker.tiering.restore
aquifer_core.formats.compaction aquifer_core.remote_log.retention
aquifer_manager.adapters.links.partition aquifer_manager.adapters.links.promotion aquifer_manager.domain.retention
aquifer_manager.domain.rewrite aquifer_manager.domain.scrub.repair aquifer_manager.domain.wal_deletions
aquifer_metadata.adapters.postgres.cluster.deleted_topics aquifer_metadata.adapters.postgres.journal.release
aquifer_metadata.adapters.postgres.recovery aquifer_metadata.adapters.postgres.remote_log.bulk_deletion
aquifer_metadata.adapters.postgres.remote_log.fates aquifer_metadata.adapters.postgres.remote_log.purging
aquifer_metadata.adapters.postgres.remote_log.replacements aquifer_metadata.adapters.postgres.trash
aquifer_metadata.domain.kept_start aquifer_metadata.domain.recovery aquifer_metadata.domain.trash
aquifer_rpc.rebuild
aquifer_storage.adapters.trash aquifer_storage.domain.maintenance.bulk_deleter aquifer_storage.domain.maintenance.leftover_sweeper
aquifer_storage.domain.maintenance.stalled_deletions aquifer_storage.domain.trash aquifer_storage.domain.write.segment_deleter
"""
"""Modules and whole packages."""

UNREACHED = {
    "Only Kafka's metadata topic plans retention in Python. A property test compares it with the SQL that runs here.": """
        aquifer_core.remote_log.retention:*""",
    "They finish a swap that Apache Kafka's cleaner has left, and no simulated broker starts on its log directory.": """
        *.compaction.swap:recover_kafka_swaps *.compaction.swap:_files_by_offset *.compaction.swap:_verified_end""",
    "They compare a copy with a source that has removed tombstones, and no simulated source is compacted.": """
        *.links.partition:PartitionCopy._compare""",
    "A deleted topic is forgotten after 90 days, and no run lets so much time pass.": """
        *.trash.forgetting:TopicForgetting._forget*""",
    "The bucket is not encrypted, because the rules search it for the bytes of records.": """
        *.trash.data_keys:*""",
    "They serve `aquifer wal --release`, which scope.py leaves out.": """
        *.journal.release:release_unknown_topic""",
    "They only build SQL, when their module is imported before the runs.": """
        *.trash.untiered:*""",
}
"""Patterns of `MODULE:FUNCTION`, by their reason."""
