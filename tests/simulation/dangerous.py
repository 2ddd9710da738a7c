"""The code that deletes, rewrites or rebuilds records, and why the simulation does not reach some
of it. `--branches` measures it.
"""

MODULES = """
aquifer_admin.recovery
aquifer_admin.trash
aquifer_broker.diskless.release
aquifer_broker.log.compaction
aquifer_broker.log.dirs.trash
aquifer_broker.log.recovery
aquifer_broker.log.retention
aquifer_broker.log.trash_keeper
aquifer_broker.tiering.conversion
aquifer_broker.tiering.restore
aquifer_core.formats.compaction
aquifer_core.remote_log.retention
aquifer_manager.adapters.links.partition
aquifer_manager.adapters.links.promotion
aquifer_manager.domain.retention
aquifer_manager.domain.rewrite
aquifer_manager.domain.scrub.repair
aquifer_manager.domain.wal_deletions
aquifer_metadata.adapters.postgres.cluster.deleted_topics
aquifer_metadata.adapters.postgres.journal.release
aquifer_metadata.adapters.postgres.recovery
aquifer_metadata.adapters.postgres.remote_log.bulk_deletion
aquifer_metadata.adapters.postgres.remote_log.fates
aquifer_metadata.adapters.postgres.remote_log.purging
aquifer_metadata.adapters.postgres.remote_log.replacements
aquifer_metadata.adapters.postgres.trash
aquifer_metadata.domain.kept_start
aquifer_metadata.domain.recovery
aquifer_metadata.domain.trash
aquifer_client.rebuild
aquifer_storage.adapters.trash
aquifer_storage.domain.maintenance.bulk_deleter
aquifer_storage.domain.maintenance.leftover_sweeper
aquifer_storage.domain.maintenance.stalled_deletions
aquifer_storage.domain.trash
aquifer_storage.domain.write.segment_deleter
"""
"""Modules and whole packages."""

FAILURES_ONLY = (
    "They lack only lines that raise an error or handle one. Simulated users give valid arguments, no event corrupts"
    " bytes, and an outage meets only some of the calls. This reason is found from the source."
)

UNREACHED = {
    "They need more rows, bytes or records than a page, a batch or a rate limit, and simulated topics are tiny.": """
        *.cluster_restore:ClusterRestore.run *.rebuilding:_recorded *.rebuilding:_pages
        *.segment_writer:write_segments.groups *.segment_writer:_Writer._append
        *.journal.writer:GenerationWriter._add *.compactor:LogCompactor._read
        *.batch_filter:BatchFilter.index_more *.batch_filter:BatchFilter.filter
        *.batch_filter:_records *.offset_map:* *.links.partition:PartitionCopy._read
        *.partition_deletion_task:PartitionDeletionTask._list *.rewrite.inputs:Inputs.pace
        *.rewrite.run:RewriteRun._index *.rewrite.segment_file:* *.rewrite.task:RewriteTask._rewrite
        *.rewrite.task:_merge *.journal.release:release_logs *.audit:SqlAuditStore.stored_offsets
        *.audit:SqlAuditStore.known_bounds *.copied_fates:SqlKeptStartCopies.export
        *.recovery.journal:_store_logs *.manifest_cache:ManifestCache._replace *.packed_list:*
        *.kept_starts:SqlKeptStarts.kept_records *.trash.store:SqlTrashStore.deleted_topics
        *.stalled_deletions:StalledDeletions.finish *.trash.restore:TrashRestore.restore
        *.trash.segment_reads:read_batches *.rebuilding:read_holdings *.stand_ins:StandIns.plan
        *.recovery.store:SqlRecoveryStore._export *.rewrite.inputs:Inputs.batches
        *.compactor:LogCompactor._note_next_records *.rewrite.run:RewriteRun._note_last_records.note""",
    "They need a mirror that is damaged while the cluster runs, or beside a database that still "
    "has its rounds. The events damage it only when the database is lost too.": """
        *.journal.mirror_scrub:* *.mirror_reader:_read_database *.mirror_reader:Generation.add
        *.journal.rebuild:_Rebuild._fill *.journal.holes:* *.journal.spool:Spool.has_batch""",
    "They need two coordinators that have given the same offsets to different batches, after a "
    "failover to an asynchronous standby. The simulation has one PostgreSQL server.": """
        *.journal.rebuild:_Rebuild._take_displaced *.journal.replay:LogReplay.mirrored""",
    "They need a hole in the mirror that is never filled and hides a marker, the end of a log or "
    "a whole shard, or the batches of several producers. The model cannot tell what must survive "
    "there, so the holes that stay are between the writes of one producer.": """
        *.journal.replay:LogReplay._fill *.journal.replay:LogReplay._skip_to *.journal.replay:LogReplay._outcome
        *.journal.replay:LogReplay._noticed_markers *.journal.rebuild:_Rebuild.read *.recorded_gaps:*""",
    "They need a batch of a compacted topic whose broker failed between its upload and its "
    "commit, a later write of its key, and a rebuild within that WAL epoch. Simulated users "
    "seldom repeat a key so soon.": """
        *.journal.stale:* *.journal.replay:LogReplay.unmirrored *.journal.replay:LogReplay._note_overtaken""",
    "They need a missing segment together with a further loss in the same log, or with a "
    "transaction or a compaction at the gap. The missing objects are chosen by chance, and so "
    "meet few of those combinations.": """
        *.journal.takeover:* *.stand_ins:StandIns.store *.stand_ins:read_pages
        *.journal.log_sources:LogSources.has_journal *.journal.rebuild:_Rebuild._read_tiered_state
        aquifer_client.rebuild.late_segments:* aquifer_client.rebuild.plan:plan_partition
        aquifer_client.rebuild.plan:_action_for_unused *.segment_choice:choose_segments
        *.segment_choice:_unsafe *.log_restoration:_restart_after_loss
        *.remote_part:fetch_leader_epochs""",
    "They need a rebuild that finds a topic in neither a manifest nor a backup, or has no manifest at all."
    " Unless the database is protected, a creation is acknowledged only once a manifest has it.": """
        *.journal.rebuild:_Rebuild._name_topics *.journal.rebuild:_Rebuild._files_of
        *.journal.rebuild:_Rebuild._written_ms *.journal.file_listing:*
        *.reconciliation:TopicEvidence.* *.cluster_restore:_has_coordinated_files
        *.recovery.store:SqlRecoveryStore._record *.log_sources:LogSources.bounded
        *.cluster_restore:ClusterRestore.take_over *.recovery.reconciliation:_precedence""",
    "They need a replica with records that its new leader lacks. Producers use acks=all and no "
    "topic allows unclean elections, so only a crash in the middle of a write would leave one.": """
        *.recovery.truncation:* *.restore.segment_prefix:*
        *.log_restoration:LogRestoration._without_abandoned_start
        *.fates:Fates.log_starts_moved.moved *.kept_start:KeptStart.after_fall
        *.diskless.release:refresh_release *.log_restoration:LogRestoration.bootstrap_follower
        *.trash.restore:TrashRestore._of_one_history""",
    (
        "They need a crash between two file operations of one piece of work, or damaged files. "
        "The simulation runs such work in one step."
    ): """
        *.compaction.swap:recover_swaps *.compaction.swap:_remove_segments *.recovery.loader:*
        *.dirs.trash:_read *.log_restoration:LogRestoration.complete_leader_epochs *.reconciliation:gather_evidence""",
    "They need a log in two directories, and a simulated broker has one.": """
        *.dirs.trash:remove_note *.trash_keeper:TrashKeeper.keep_only *.trash_keeper:TrashKeeper.load""",
    (
        "They need a store that refuses deletions while it serves other requests. Only the random "
        "runs, which are not measured, fail single requests."
    ): """
        *.retention.deletion_failures:* *.wal_deletions:* *.bulk_deleter:BulkDeleter.delete
        *.trash.purge:TrashPurge.erase""",
    (
        "They need two managers that delete or rewrite the same segments, or a plugin without "
        "bulk calls. Only the cuts run two managers."
    ): """
        *.retention.expiration_run:* *.retention.partition_deletions:*
        *.retention.segment_deletion:* *.partition_deletion_task:PartitionDeletionTask._delete_all*
        *.partition_deletion_task:PartitionDeletionTask._mark
        *.bulk_deleter:BulkDeleter.delete_in_bulk *.remote_log.bulk_deletion:*
        *.expiration_task:ExpirationTask._plan""",
    (
        "They need another cluster's or another plugin's objects in the bucket, or a read-only "
        "store. Each simulated cluster owns its bucket."
    ): """
        *.recovery.ownership:* *.cluster_restore:ClusterRestore.past_retention *.cluster_restore:await_newer_manifest
        *.write.segment_deleter:* *.copied_fates:SqlKeptStartCopies.restore.merged_with_copy
        *.rewrite.task:RewriteTask._obstacle *.trash.entries:TrashEntries.read *.trash.entries:TrashEntries.of_topic
        *.leftover_sweeper:_Group.add""",
    "They need a whole segment that metadata does not list, at the moment of a `scrub --heal`.": """
        *.recovery.apache_scrub:* *.scrub.repair:ScrubRepair.remove""",
    "They serve a preview, a listing of the whole trash, or a rebuild of segments beside running "
    "brokers. They change nothing that the simulated forms of those commands do not.": """
        *.recovery.procedure:preview *.recovery.clients:_no_lineages *.trash.contents:read_trash
        *.trash.contents:Trash.own_parts *.kept_starts:_are_in_place""",
    "They need a cluster in which no storage service knows the metadata service.": """
        *.trash.contents:grace_text *.leftover_sweeper:LeftoverSweeper.sweep_partition
        *.leftover_sweeper:LeftoverSweeper._is_needed""",
    (
        "They need a PostgreSQL standby, or the cluster level of an earlier release. The "
        "simulation has one server and one release."
    ): """
        *.positions:SqlPositionStore.history *.recovery.awaited:AwaitedManifests.wait
        *.recovery.awaited:AwaitedManifests.is_exposed""",
    (
        "Only Kafka's metadata topic plans retention in Python. A property test compares it with "
        "the SQL that runs here."
    ): """
        aquifer_core.remote_log.retention:*""",
    "They finish a swap that Apache Kafka's cleaner has left, and no simulated broker starts on its log directory.": """
        *.compaction.swap:recover_kafka_swaps *.compaction.swap:_files_by_offset *.compaction.swap:_verified_end""",
    "They compare a copy with a source that has removed tombstones, and no simulated source is compacted.": """
        *.links.partition:PartitionCopy._compare
        *.links.partition:PartitionCopy._step *.links.partition:PartitionCopy._copy""",
    "A deleted topic is forgotten after 90 days, and no run lets so much time pass.": """
        *.trash.forgetting:TopicForgetting.*forget* *.remote_log.purging:RemoteLogPurging.*forget*""",
    "The bucket is not encrypted, because the rules search it for the bytes of records.": """
        *.trash.data_keys:*""",
    "They serve `aquifer wal --release`, which scope.py leaves out.": """
        *.journal.release:release_unknown_topic""",
    "They serve a dry run, a rehearsal, or an option or a request that simulated operators leave "
    "out, such as `--topic`, `--replace`, `--reason` or `--give-up-late-files`.": """
        *.journal.rebuild:_Rebuild.write *.journal.rebuild:_Rebuild._replay
        *.journal.writer:GenerationWriter._write *.procedure:_Run.complete_segments
        *.procedure:_Run.rebuild_journal.list_again *.rebuilding:plan_segments.plan_page
        *.recovery.deleted_topic:restore_topic *.recovery.scrub:scrub_topic
        *.recovery.store:SqlRecoveryStore.forget_read_wal_files *.trash.work:_Restoring.run
        *.trash.requests:_not_owed *.recovery.audit:SqlAuditStore.early_deletions""",
    "They choose a command's words or how long it waits, and change nothing.": """
        *.recovery.deleted_topic:resume_notice *.recovery.deleted_topic:audit_once_served *.trash.losses:Loss.text
        *.trash.requests:await_arrivals *.trash.contents:DeletedSegments.unbroken_range *.trash.contents:_in_place
        *.restore.remote_part:_timed_out""",
    (
        "They need a setting that no simulated topic or cluster has: LogAppendTime, the metadata "
        "topic, or ACLs that protect a link's source."
    ): """
        *.journal.replay:placed_entry *.procedure:_Run.retire_metadata_topic
        *.reservations:SqlReservations._for_nodes""",
    "They need a compaction or an expiration to fall due while `min.compaction.lag.ms` or "
    "`remote.log.copy.disable` holds it back, merging to be paused, or a compaction that changes "
    "nothing. The `settings` family takes its changes back before that.": """
        *.expiration_task:ExpirationTask._run *.compactor:LogCompactor._due_segments *.rewrite.backlog:_plan_compaction
        *.rewrite.backlog:plan_rewrites *.rewrite.run:RewriteRun._compact_group""",
    "They need the state to change between two steps of a service's or broker's own work, or such "
    "a step to be repeated after a lost answer. The enumeration interrupts commands at each call, "
    "but such work only at a few stages, or by chance.": """
        *.tiering.conversion:Conversions.* *.remote_log.replacements:* *.rewrite.replacer:*
        *.rewrite.task:RewriteTask._run *.partition_deletion_task:PartitionDeletionTask.run
        *.stalled_deletions:StalledDeletions._record
        *.stalled_deletions:StalledDeletions._finish_partition.delete
        *.scrub.repair:ScrubRepair._is_* *.recovery.audit:SqlAuditStore.revise.work
        *.positions:SqlPositionStore.mark_outdated.work *.segment_writer:_write
        *.trash_keeper:TrashKeeper.erase *.trash_keeper:TrashKeeper._apply_fates
        *.dirs.trash:put_in_place *.trash.store:SqlTrashStore.hide_saved
        *.trash.store:SqlTrashStore._hide *.trash.requests:SqlTrashRequests.update.work
        *.reservations:SqlReservations.record_restored *.trash.entries:TrashEntries.below
        *.leftover_sweeper:LeftoverSweeper._sweep *.links.partition:PartitionCopy.adopt
        *.links.partition:PartitionCopy.step *.recovery.deleted_topic:check_groups
        *.adapters.trash.requests:is_erased.test *.recovery.restore:restore""",
    "They need a change of tiering or a conversion to meet a deletion, an expiry or a rebuild "
    "before that has reached the database. The families space those steps a round apart.": """
        *.fates:Fates.found_on_disks.found *.retention.enforcement:_may_delete *.kept_starts:SqlKeptStarts.kept_start
        *.trash.restoring:hide *.expiration_task:ExpirationTask._due_plan""",
    "They need a promotion or a catch-up to arrive during an upload or a comparison, or before "
    "the link has read its source. A simulated copy is tiny, so those moments last milliseconds.": """
        *.links.promotion:Promotion.* *.links.partition:PartitionCopy.cut_off *.links.partition:PartitionCopy.lag""",
    "They need a source that refuses or throttles single requests, or expires records that were "
    "never copied. A simulated source has one broker, and the link keeps up with it.": """
        *.links.partition:PartitionCopy.observe *.links.partition:PartitionCopy._has_last_batch
        *.links.partition:PartitionCopy._raise_start""",
    "They need a corrupt object while the cluster runs, a segment without its producer snapshot, "
    "or a WAL file with one damaged section. Events only cut objects short, for a rebuild, and "
    "put them back before a broker starts.": """
        *.rewrite.inputs:_corrupt *.links.partition:PartitionCopy._damaged *.log_restoration:LogRestoration._restart
        *.journal.rebuild:_Rebuild._read_files""",
    "They need a lost object in a particular place: under a rewrite, in a link's copy, in a topic "
    "that is being restored, or where a disk has only a part of its records. An event loses one "
    "object, which it chooses by chance.": """
        *.scrub.repair:ScrubRepair.advise *.scrub.repair:ScrubRepair.heal_missing
        *.scrub.repair:ScrubRepair._copy_again *.scrub.repair:ScrubRepair._sources
        *.scrub.repair:ScrubRepair._local_log *.recovery.losses:TopicLosses.*
        *.replica_logs:only_on_followers *.rewrite.successors:_only_copy
        *.recovery.deleted_topic:find_losses *.recovery.deleted_topic:_not_stored
        *.trash.spare_batches:* *.trash.work:_Restoring._corrected *.trash.work:_Restoring._describe
        *.trash.work:_Restoring._record *.trash.work:_Restoring._add""",
    "They need a restore that fails for good or is given up, or segments that were restored, "
    "deleted and restored again while both topics share their data. That takes more operations "
    "than a script has.": """
        *.trash.work:_Restoring._fail *.postgres.trash.requests:_fail
        *.trash.requests:SqlTrashRequests._serve *.adapters.trash.requests:TrashRequests._start_due
        *.trash.store:SqlTrashStore._release.work *.trash.entries:TrashEntries.repair_pin
        *.trash.entries:TrashEntries.other_holder *.trash.entries:TrashEntries.held_keys
        *.trash.entries:TrashEntries.is_live_or_trashed *.trash.intake:TrashIntake.keep
        *.trash.purge:TrashPurge._erase *.trash.purge:TrashPurge._is_unwanted
        *.trash.restore:TrashRestore._link *.trash.restore:TrashRestore._take_over""",
    "They need a log start or a segment's end to fall inside a batch or a transaction in a "
    "particular way. Simulated batches have three records, and deletions and rolls fall there "
    "only by chance.": """
        *.trash.parts:* *.rewrite.run:_decided_until *.batch_filter:BatchFilter._retain""",
    "They need a rebuild from a manifest that misses a change of a topic's kind, tiering or "
    "identity. Such changes are acknowledged only once a manifest has them, so that takes a lost "
    "region within three seconds of one.": """
        *.recovery.completion:complete *.recovery.given_up:resume_deletions
        *.reconciliation:recovered_configs *.postgres.recovery.trash:revise_trash
        *.procedure:_Run.retry_refused_segments *.segment_writer:_Writer._write_singly
        *.trash_keeper:TrashKeeper.disown""",
    (
        "They are further ways to notice that a database is outdated or not the cluster's. In the "
        "simulation, another one comes first."
    ): """
        *.recovery.store:SqlRecoveryStore.require_exports *.recovery.store:SqlRecoveryStore._export.advance
        *.recovery.store:SqlRecoveryStore.report.work *.recovery.store:_newer_log *.cluster_restore:plan_own_restore""",
    "They need a leader whose disk ends with placeholders that were never committed, and whose "
    "WAL files have been released since. No broker stays away for so long after such a crash.": """
        *.restore.released_tail:* *.restore.lost_logs:LostLogs._restore_one""",
    (
        "They need a disk to run short, or to fail a write, while it holds deleted topics. The "
        "runs with limits reach only some of those moments."
    ): """
        *.trash_keeper:TrashKeeper.grown *.trash_keeper:TrashKeeper._review_space *.trash_keeper:TrashKeeper._size_of
        *.trash_keeper:TrashKeeper.write_checkpoints""",
    "They need a share group beside a repeated rebuild, or a group id that must be escaped. No family has either.": """
        *.recovery.repeats:_share *.manifest_cache:_offsets_entry""",
    "They read what an earlier release has stored or sends, and the simulation runs one release.": """
        *.recovery.journal:store_part *.recovery.restore:_suspend_access""",
    (
        "They need a storage service to stop in order during a restore or an erasure. The "
        "`requests` family kills it there."
    ): """
        *.adapters.trash.requests:TrashRequests.close""",
    (
        "They guard against an empty request, which no caller sends, or a store without a clock, "
        "or they serve only tests."
    ): """
        *.copied_fates:SqlKeptStartCopies.record_trashed_ends
        *.leftover_sweeper:LeftoverSweeper.sweep *.recovery.manifest:encode""",
    "They only build SQL, when their module is imported before the runs.": """
        *.trash.untiered:* *.journal.release:_delete_some *.recovery.positions:with_position
        *.kept_starts:uncompacted_for_ms""",
}
"""Patterns of `MODULE:FUNCTION`, by their reason."""
