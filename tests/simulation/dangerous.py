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

FAILURES_ONLY = (
    "They lack only lines that raise an error or handle one. Simulated users give valid arguments, no event corrupts"
    " bytes, and an outage meets only some of the calls. This reason is found from the source."
)

UNREACHED = {
    "They need more rows, bytes or records than a page, a batch or a rate limit, and simulated topics are tiny.": """
        *.cluster_restore:ClusterRestore.run *.rebuilding:_recorded *.rebuilding:_pages *.segment_writer:write_segments.groups
        *.segment_writer:_Writer._append *.journal.writer:GenerationWriter._add *.compactor:LogCompactor._read
        *.batch_filter:BatchFilter.index_more *.batch_filter:BatchFilter.filter *.batch_filter:_records *.offset_map:*
        *.links.partition:PartitionCopy._read *.partition_deletion_task:PartitionDeletionTask._list *.rewrite.inputs:Inputs.pace
        *.rewrite.run:RewriteRun._index *.rewrite.segment_file:* *.rewrite.task:RewriteTask._rewrite *.rewrite.task:_merge
        *.journal.release:release_logs *.audit:SqlAuditStore.stored_offsets *.audit:SqlAuditStore.known_bounds
        *.copied_fates:SqlKeptStartCopies.export *.recovery.journal:_store_logs *.manifest_cache:ManifestCache._replace *.packed_list:*
        *.kept_starts:SqlKeptStarts.kept_records *.trash.store:SqlTrashStore.deleted_topics *.stalled_deletions:StalledDeletions.finish
        *.trash.restore:TrashRestore.restore *.trash.segment_reads:read_batches""",
    "They need a damaged mirror object, a batch that the mirror lacks although it has later ones of that producer, or a second"
    " rebuild over such a hole. Only a lost region drops mirror objects, by chance and from its last three seconds.": """
        *.journal.holes:* *.journal.mirror_scrub:* *.journal.rebuild:_Rebuild._take_displaced *.journal.rebuild:_Rebuild._fill
        *.journal.replay:LogReplay._fill *.journal.replay:LogReplay._is_new *.journal.spool:Spool.has_batch
        *.journal.spool:Spool.placed_files *.journal.stale:StaleBatches._last_terms""",
    "They need a rebuild in which a segment is missing or lacks its data while later ones are there, or arrives after an earlier"
    " rebuild. The replica of a lost region misses only the last three seconds, and never catches up.": """
        *.journal.takeover:* *.journal.tiered:* *.journal.log_sources:LogSources.has_journal *.journal.log_sources:LogSources._has_unmirrored
        *.journal.rebuild:_Rebuild._read_tiered_state *.recorded_gaps:* aquifer_rpc.rebuild.late_segments:* aquifer_rpc.rebuild.plan:plan_partition
        *.segment_choice:choose_segments *.segment_choice:_unsafe *.segment_choice:_lacks""",
    "They need a rebuild that finds a topic in neither a manifest nor a backup, or has no manifest at all."
    " Unless the database is protected, a creation is acknowledged only once a manifest has it.": """
        *.journal.rebuild:_Rebuild._name_topics *.journal.rebuild:_Rebuild._files_of *.journal.rebuild:_Rebuild._written_ms
        *.journal.file_listing:* *.reconciliation:TopicEvidence.* *.reconciliation:_consider_stray *.cluster_restore:_has_coordinated_files
        *.recovery.store:SqlRecoveryStore._record""",
    "They need a replica with records that its new leader lacks. Producers use acks=all and no topic allows unclean elections,"
    " so only a crash in the middle of a write would leave one.": """
        *.recovery.truncation:* *.compactor:LogCompactor.before_truncation *.restore.segment_prefix:* *.rewrite.stretches:find_stretches
        *.log_restoration:LogRestoration._without_abandoned_start *.fates:Fates.log_starts_moved.moved *.kept_start:KeptStart.after_fall""",
    "They need a crash between two file operations of one piece of work, or damaged files. The simulation runs such work in one step.": """
        *.compaction.swap:recover_swaps *.compaction.swap:_remove_segments *.recovery.loader:*""",
    "They need a log in two directories, and a simulated broker has one.": """
        *.dirs.trash:remove_note *.trash_keeper:TrashKeeper.keep_only *.trash_keeper:TrashKeeper.load""",
    "They need a store that refuses deletions while it serves other requests. Only the random runs, which are not measured, fail single requests.": """
        *.retention.deletion_failures:* *.wal_deletions:* *.bulk_deleter:BulkDeleter.delete *.trash.purge:TrashPurge.erase""",
    "They need two managers that delete or rewrite the same segments, or a plugin without bulk calls. Only the cuts run two managers.": """
        *.retention.expiration_run:* *.retention.partition_deletions:* *.retention.segment_deletion:*
        *.partition_deletion_task:PartitionDeletionTask._delete_all* *.partition_deletion_task:PartitionDeletionTask._mark
        *.bulk_deleter:BulkDeleter.delete_in_bulk *.remote_log.bulk_deletion:*""",
    "They need another cluster's or another plugin's objects in the bucket, or a read-only store. Each simulated cluster owns its bucket.": """
        *.recovery.ownership:* *.cluster_restore:ClusterRestore.past_retention *.cluster_restore:await_newer_manifest
        *.write.segment_deleter:* *.copied_fates:SqlKeptStartCopies.restore.completed""",
    "They need a whole segment that metadata does not list, at the moment of a `scrub --heal`.": """
        *.recovery.apache_scrub:* *.scrub.repair:ScrubRepair.remove""",
    "They serve a preview, a listing of the whole trash, or a rebuild of segments beside running brokers. They change nothing that the"
    " simulated forms of those commands do not.": """
        *.recovery.procedure:preview *.recovery.clients:_no_lineages *.replica_logs:read_lineages *.trash.contents:read_trash
        *.trash.contents:Trash.own_parts *.kept_starts:_are_in_place""",
    "They need a cluster in which no storage service knows the metadata service.": """
        *.trash.contents:grace_text *.leftover_sweeper:LeftoverSweeper.sweep_partition""",
    "They need a PostgreSQL standby, or the cluster level of an earlier release. The simulation has one server and one release.": """
        *.positions:SqlPositionStore.history *.recovery.awaited:AwaitedManifests.wait""",
    "Only Kafka's metadata topic plans retention in Python. A property test compares it with the SQL that runs here.": """
        aquifer_core.remote_log.retention:*""",
    "They finish a swap that Apache Kafka's cleaner has left, and no simulated broker starts on its log directory.": """
        *.compaction.swap:recover_kafka_swaps *.compaction.swap:_files_by_offset *.compaction.swap:_verified_end""",
    "They compare a copy with a source that has removed tombstones, and no simulated source is compacted.": """
        *.links.partition:PartitionCopy._compare""",
    "A deleted topic is forgotten after 90 days, and no run lets so much time pass.": """
        *.trash.forgetting:TopicForgetting.*forget* *.remote_log.purging:RemoteLogPurging.*forget*""",
    "The bucket is not encrypted, because the rules search it for the bytes of records.": """
        *.trash.data_keys:*""",
    "They serve `aquifer wal --release`, which scope.py leaves out.": """
        *.journal.release:release_unknown_topic""",
    "They only build SQL, when their module is imported before the runs.": """
        *.trash.untiered:* *.journal.release:_delete_some *.recovery.positions:with_position *.kept_starts:uncompacted_for_ms""",
}
"""Patterns of `MODULE:FUNCTION`, by their reason."""
