"""The planted bugs. Many resemble a fault that the changelog lists under "Data safety"."""

from simulation.planted import in_schedules
from simulation.planted.planting import Bug

_OLD_DISKS = "disks/single_replica+single_replica/roll_back_disks,-,produce,produce,roll_back_disks,-,produce"
_LOST_LOCAL_SEGMENT = (
    "disks/tiered+tiered+tiered+tiered/"
    "use_defaults,hours_pass,produce,hours_pass,produce,lose_segment,accept_loss,set_local_limits"
)
_RESTORED_SOURCE = "stateless/linked/restore_source,-,promote_on_word"
_CUT_OFF_BROKER = "stateless+zones/cuts/broker.to.all-storage"

BUGS = (
    *in_schedules.BUGS,
    Bug(
        name="rebuild-drops-wal-files",
        description="A rebuild after a lost region leaves out batches whose WAL files have survived.",
        module="aquifer_admin.recovery.journal.replay",
        old="if batch.base_offset < self.end_offset:",
        new="if batch.base_offset <= self.end_offset:",
        rule=1,
        scenario="stateless/in_wal_files/produce,lose_region",
    ),
    Bug(
        name="rebuild-hides-tiered-records",
        description="A rebuild starts a log after its segments, which the loss of their old WAL files does not excuse.",
        module="aquifer_admin.recovery.journal.rebuild",
        old="max(log.start_offset, bounds.log_start_offset)",
        new="max(log.start_offset, bounds.released_offset)",
        rule=1,
        scenario="stateless/rolled/lose_wal_file,lose_wal_file,lose_wal_file,lose_wal_file,-,-,-,-,-,lose_database",
    ),
    Bug(
        name="compaction-drops-latest-value",
        description="Compaction removes the latest value of a key, which an earlier write that failed does not excuse.",
        module="aquifer_core.formats.compaction.batch_filter",
        old="offset < self._latest.get(key)",
        new="offset <= self._latest.get(key)",
        rule=1,
        scenario=(
            "stateless/in_wal_files/delete_topic,produce,produce,produce,produce,produce,restore,produce,enable_compaction"
        ),
    ),
    Bug(
        name="empty-directory-is-served",
        description="A broker whose disk is not mounted begins its logs again.",
        module="aquifer_broker.log.manager",
        old="if directory is None or self.is_given_up_for_space(partition):",
        new="if directory != partition:",
        rule=1,
        scenario="disks/single_replica+single_replica/unmount_disk,start_twin,unmount_disk,produce",
    ),
    Bug(
        name="trash-drops-untiered-records",
        description="The grace period of records that were deleted before they were tiered ends at once.",
        module="aquifer_metadata.domain.kept_start",
        old="step: step.until_ms <= now_ms",
        new="step: step.last_ms <= now_ms",
        rule=1,
        scenario="stateless/in_wal_files/produce,delete_records",
    ),
    Bug(
        name="retry-is-appended",
        description="A batch that a producer repeats is stored again, unless it is its latest.",
        module="aquifer_core.producers.state",
        old="return duplicate",
        new="return duplicate if duplicate == entry.batches[-1] else None",
        rule=1,
        scenario="disks/classic/produce,resend",
    ),
    Bug(
        name="sweep-deletes-foreign-objects",
        description="The sweep deletes another plugin's objects in a shared bucket.",
        module="aquifer_storage.domain.maintenance.leftover_sweeper",
        old="unproven += len(group.listed_keys)",
        new="await self._objects.delete(group.listed_keys)",
        rule=1,
        scenario="stateless/in_wal_files/day_passes",
    ),
    Bug(
        name="sweep-deletes-live-data",
        description="The sweep deletes the data of a live segment whose manifest is missing.",
        module="aquifer_storage.domain.maintenance.leftover_sweeper",
        old="return state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED",
        new="return False",
        rule=1,
        scenario="leftovers-0",
    ),
    Bug(
        name="one-broker-decides-retention",
        description="A broker applies a default retention that the others do not share.",
        module="aquifer_broker.config.topic_config",
        old="for default in of_cluster\n",
        new="for default in of_cluster[:0]\n",
        rule=1,
        scenario="disks/single_replica/use_defaults,misconfigure_broker,hours_pass",
    ),
    Bug(
        name="drain-leaves-deleted-topics",
        description="A drain reports success, and leaves the replicas of deleted topics behind.",
        module="aquifer_admin.cluster.lookup",
        old="snapshot.topics} | hidden",
        new="snapshot.topics}",
        rule=3,
        scenario="disks/deleted_single_replica/replace_broker",
    ),
    Bug(
        name="shorter-grace-erases-earlier",
        description="A cluster's new grace period also ends that of earlier deletions.",
        module="aquifer_metadata.adapters.postgres.remote_log.fates",
        old="return kept.at(self.earlier_ms(row))",
        new="return kept.at(self.earlier_ms(row) if self.grace_ms(row) else 2**62)",
        rule=1,
        scenario="stateless/merged/delete_records,-,-,set_no_grace,minutes_pass,-,reset_no_grace",
    ),
    Bug(
        name="restore-passes-without-audit",
        description="A restore reports success although it could not audit the topic.",
        module="aquifer_admin.commands.trash",
        old="each.code == FindingCode.CHECK_FAILED",
        new="each.code == FindingCode.CLOCK_WRONG",
        rule=3,
        scenario=(
            "disks/single_replica/roll_back_disks,-,produce,produce,delete_topic,stop_coordinators,roll_back_disks,hours_pass,hours_pass,hours_pass,restore"
        ),
    ),
    Bug(
        name="aborted-records-are-served",
        description="A fetch from WAL files does not name the aborted transactions.",
        module="aquifer_broker.log.tail.segments",
        old="aborted += chosen",
        new="aborted += chosen[1:]",
        rule=1,
        scenario=(
            "stateless/in_transaction+in_transaction+in_transaction+in_transaction/end_transaction,end_transaction,end_transaction,end_transaction,end_transaction"
        ),
    ),
    Bug(
        name="conversion-hides-tiered-records",
        description="A conversion starts the new log at the first offset that was on the disk.",
        module="aquifer_broker.tiering.conversion",
        old="start, end = log.log_start_offset,",
        new="start, end = log.local_log_start_offset,",
        rule=1,
        scenario="disks/tiered/hours_pass,-,convert",
    ),
    Bug(
        name="restored-topic-expires",
        description="Retention deletes the records of a restored topic before anyone can read them.",
        module="aquifer_metadata.adapters.postgres.trash.restoring",
        old='{**self.configs, EXPIRATION_PAUSED: "true"}',
        new="dict(self.configs)",
        rule=1,
        scenario="disks/deleted_tiered/hours_pass,-,restore,hours_pass",
    ),
    Bug(
        name="one-clock-decides-retention",
        description="Retention trusts a clock that is ahead of the others.",
        module="aquifer_core.runtime.checked_clock",
        old="min(self._read())",
        new="max(self._read())",
        rule=1,
        scenario="stateless/rolled/manager_clock_ahead",
    ),
    Bug(
        name="replica-stops-following",
        description="A read replica keeps the end that a partition had when it was opened.",
        module="aquifer_broker.read_replica.partitions",
        old="is_whole and _has_same_end(tiered, opened.source_range)",
        new="is_whole",
        rule=1,
        scenario="stateless/rolled/start_replica,read_at_replica,produce,minutes_pass",
    ),
    Bug(
        name="rebuild-prefers-deleted-topic",
        description="A rebuild chooses a deleted topic over its successor.",
        module="aquifer_metadata.domain.recovery.reconciliation",
        old="max(by_name[name],",
        new="min((e for e in by_id.values() if collision_name(e.name) == name),",
        rule=1,
        scenario="disks/deleted_classic+deleted_tiered/create_again,lose_database",
    ),
    Bug(
        name="rebuild-revives-deleted-topic",
        description="A rebuild brings back a deleted topic whose records it finds.",
        module="aquifer_metadata.domain.recovery.reconciliation",
        old="not (foreign or is_deleted)",
        new="not foreign",
        rule=4,
        scenario="disks/deleted_classic+deleted_tiered+deleted_in_wal_files/-,minutes_pass,-,lose_database",
    ),
    Bug(
        name="stale-leader-hides-tiered-records",
        description=(
            "A recovering leader compares only an empty log with the bucket, so a stale one hides "
            "tiered records."
        ),
        module="aquifer_broker.tiering.restore.lost_logs",
        old="return continues(log, remote) and",
        new="return (log.log_end_offset > 0 or continues(log, remote)) and",
        rule=1,
        scenario="disks/single_replica+classic+tiered/roll_back_disks,-,enable_tiering,produce,produce,roll_back_disks",
    ),
    Bug(
        name="forget-drops-restored-topics",
        description="Read replicas stop serving a restored topic once its Kafka cluster is forgotten.",
        module="aquifer_metadata.adapters.postgres.remote_log.kafka_clusters",
        old="execute(_RELEASE_TOPICS,",
        new='execute(text(_RELEASE_TOPICS.text.replace("restored_from IS NULL", "true")),',
        rule=1,
        scenario="kafka/kafka_restored/kafka_is_forgotten",
    ),
    Bug(
        name="rebuild-drops-restored-topics",
        description="Beside Apache Kafka, read replicas stop serving a restored topic after a rebuild.",
        module="aquifer_admin.recovery.rebuilding",
        old="if answer.restored_for:",
        new="if False:",
        rule=1,
        scenario="kafka/kafka_restored/kafka_loses_database",
    ),
    Bug(
        name="trash-skips-kafka-segments",
        description="The trash does not keep the segments that Apache Kafka deletes without giving a reason.",
        module="aquifer_metadata.domain.trash",
        old="segment.first_word == REPLACED",
        new='segment.first_word in (REPLACED, "")',
        rule=1,
        scenario="kafka/kafka_tiered/kafka_delete_segment",
    ),
    Bug(
        name="rebuild-drops-kafka-segments",
        description="A rebuild beside Apache Kafka takes a segment for redundant if a later one has its leader epoch.",
        module="aquifer_client.rebuild.plan",
        old="without([epochs[epoch]], later[epoch])",
        new="not later[epoch]",
        rule=1,
        scenario="kafka/kafka_tiered/kafka_loses_database",
    ),
    Bug(
        name="trashed-segment-keeps-manifest",
        description="A segment that Apache Kafka deletes keeps its manifest, so a rebuild brings it back.",
        module="aquifer_storage.domain.trash.intake",
        old="self._on_added(entry)",
        new="self._on_added(entry); return Intake.KEPT",
        rule=4,
        scenario="kafka/kafka_trimmed/kafka_loses_region",
    ),
    Bug(
        name="restored-gap-stops-consumers",
        description="Consumers of a topic that was restored beside Apache Kafka stop at offsets that the trash lacked.",
        module="aquifer_metadata.adapters.postgres.trash.requests",
        old="for e in restore.gaps]",
        new="for e in restore.gaps if not request.failures]",
        rule=1,
        scenario=(
            "kafka/kafka_tiered+kafka_tiered+kafka_tiered+kafka_tiered/"
            "kafka_lose_segment,kafka_delete_all_records,-,-,-,kafka_restore"
        ),
    ),
    Bug(
        name="snapshot-passes-for-intact",
        description="An only replica leads from an old snapshot without a recovery, so groups skip new records.",
        module="aquifer_metadata.domain.partitions.leadership",
        old=" or (is_only_replica and not intact)",
        new="",
        rule=2,
        scenario="disks/single_replica/roll_back_disks,-,produce,skip_group,roll_back_disks,-,produce",
    ),
    Bug(
        name="share-state-loses-ranges",
        description=(
            "A share partition loads only its start, so accepted records after a released one are "
            "delivered again."
        ),
        module="aquifer_broker.share.partition",
        old="DeliveryWindow(start, state.ranges,",
        new="DeliveryWindow(start, (),",
        rule=2,
        scenario="stateless/in_many_wal_files/share,crash_broker,crash_broker",
    ),
    Bug(
        name="groups-are-not-rewound",
        description="Groups skip the records that take the offsets of lost ones.",
        module="aquifer_metadata.adapters.postgres.coordination.group_rewind",
        old="in _STATEMENTS:",
        new="in _STATEMENTS[:2] + _STATEMENTS[3:]:",
        rule=2,
        scenario="disks/deleted_single_replica/restore,roll_back_disks,-,produce,produce,roll_back_disks,-,produce",
    ),
    Bug(
        name="restore-forgets-offsets",
        description="A topic returns from the trash without its groups' offsets.",
        module="aquifer_metadata.adapters.postgres.trash.restoring",
        old="execute(_TAKE_BACK,",
        new='execute(text("DELETE FROM deleted_topic WHERE topic_id = :topic_id"),',
        rule=2,
        scenario="stateless/deleted_in_wal_files/restore",
    ),
    Bug(
        name="restore-ignores-consumers",
        description=(
            "A restore replaces a topic under running consumers, which go on at their positions "
            "in the other one."
        ),
        module="aquifer_admin.recovery.deleted_topic",
        old="(running if result.group.members else idle)",
        new="idle",
        rule=2,
        scenario="disks/deleted_classic/create_again,restore",
    ),
    Bug(
        name="final-promotion-is-denied",
        description=(
            'A promotion that cannot be undone fails with "not promoted", because the bucket has '
            "yet to record it."
        ),
        module="aquifer_admin.links.promotion",
        old="if len(last.promoted) == len(self._topics):",
        new="if last.done:",
        rule=3,
        scenario="stateless+durable/linked/-,-,stop_storage,promote",
    ),
    Bug(
        name="restore-overlooks-lost-segment",
        description="A restore reports success although the data of a segment is gone.",
        module="aquifer_admin.recovery.deleted_topic",
        old="if not stored.missing_keys:",
        new='if stored.HasField("metadata"):',
        rule=3,
        scenario="disks/tiered/hours_pass,-,delete_topic,lose_segment,stop_storage,-,restore",
    ),
    Bug(
        name="reset-omits-new-partitions",
        description="A reset reports success, and leaves out the partitions in which the group had no offset.",
        module="aquifer_admin.kafka.resets",
        old="if reset.new_offset is not None",
        new="if reset.offset is not None",
        rule=3,
        scenario="stateless/in_wal_files/add_partition,produce,skip_group",
    ),
    Bug(
        name="alter-applies-one-setting",
        description="Altering several settings reports success, and applies only the first.",
        module="aquifer_admin.topics.changes",
        old="name, changes, validate_only=validate_only",
        new="name, changes[:1], validate_only=validate_only",
        rule=3,
        scenario="stateless/in_wal_files/enable_compaction",
    ),
    Bug(
        name="tombstones-erase-nothing",
        description="Compaction keeps the values that precede a tombstone.",
        module="aquifer_core.formats.compaction.batch_filter",
        old="key, _, _ in _records(batch):",
        new="key, _, _ in (each for each in _records(batch) if not each[3]):",
        rule=4,
        scenario="stateless/compacted/",
    ),
    Bug(
        name="emptied-trash-keeps-data",
        description="Emptying the trash leaves the records of its segments in the bucket.",
        module="aquifer_storage.domain.trash.purge",
        old="[keys.log, keys.indexes, *pins]",
        new="[keys.indexes, *pins]",
        rule=4,
        scenario="disks/deleted_segments/empty_trash",
    ),
    Bug(
        name="erased-records-are-restored",
        description=(
            "Emptying the trash spares the deleted records that are still in their log, and a "
            "restore brings them back."
        ),
        module="aquifer_metadata.adapters.postgres.trash.kept_starts",
        old="min(wanted[key], kept.known_log_start)",
        new="0",
        rule=4,
        scenario="stateless/in_wal_files/produce,delete_records,empty_trash,restore_segments",
    ),
    Bug(
        name="late-declaration-gets-grace",
        description=(
            "A restarted broker forgets that a deletion was untiered, so it can be undone once "
            "tiering has begun."
        ),
        module="aquifer_broker.cluster.start_declarations",
        old="_UNTIERED in marks",
        new="False",
        rule=4,
        scenario="disks/classic+single_replica/restart_before_declaring,delete_and_tier",
    ),
    Bug(
        name="crash-undoes-delete-records",
        description="A broker forgets a log's start when it restarts, so deleted records return.",
        module="aquifer_broker.log.dirs.checkpoints",
        old="self._offsets[LOG_START_OFFSET_CHECKPOINT_NAME].get(key)",
        new="None",
        rule=4,
        scenario="disks/single_replica+single_replica/delete_records,crash_broker,crash_broker,crash_broker",
    ),
    Bug(
        name="audit-ignores-bounds",
        description="The audit does not report a log that has lost its end.",
        module="aquifer_manager.domain.audit",
        old="*findings, *survey.findings, *others",
        new="*findings, *others",
        rule=5,
        scenario=_OLD_DISKS,
    ),
    Bug(
        name="status-misses-other-partitions",
        description="The status fails for a topic's first partition, and misses the loss in its second.",
        module="aquifer_admin.health.audit",
        old="list(map(finding_from_pb, report.findings))",
        new="[e for e in map(finding_from_pb, report.findings) if not any(n for _, n in e.partitions)]",
        rule=5,
        scenario=_OLD_DISKS,
    ),
    Bug(
        name="late-records-go-unnoticed",
        description="Records that reach a link's source after the promotion cause no finding.",
        module="aquifer_metadata.servicer.links.findings",
        old="in promoted and topic.lag:",
        new="in copying and topic.lag:",
        rule=5,
        scenario="stateless/promoted/write_to_source",
    ),
    Bug(
        name="cut-off-broker-keeps-clients",
        description="A broker that reaches no storage service does not tell the cluster, and keeps its work.",
        module="aquifer_broker.diskless.withdrawal",
        old="self.announce(True)",
        new="pass",
        rule=6,
        scenario=_CUT_OFF_BROKER,
    ),
    Bug(
        name="withdrawn-broker-stays-away",
        description="A broker does not return after its path is repaired.",
        module="aquifer_broker.diskless.withdrawal",
        old="self.announce(False)",
        new="pass",
        rule=6,
        scenario=_CUT_OFF_BROKER,
    ),
    Bug(
        name="status-misses-one-path",
        description="A cut path causes no finding while the caller has another replica.",
        module="aquifer_metadata.domain.roster.findings",
        old="yield replace(finding, severity=Severity.ERROR) if name in effects else finding",
        new="if name in effects: yield replace(finding, severity=Severity.ERROR)",
        rule=6,
        scenario="stateless+zones/cuts/broker.to.storage",
    ),
    Bug(
        name="moved-replica-is-not-flushed",
        description="A move deletes the old replica while the new one is only in the page cache.",
        module="aquifer_broker.replication.follower",
        old="node_id in self.partition.info.adding_replicas",
        new="False",
        rule=1,
        scenario=f"disks/{'+'.join(['single_replica'] * 6)}/minutes_pass,move_replicas,cut_all_power",
    ),
    Bug(
        name="accept-loss-ignores-brokers",
        description="Accepting the loss of a segment gives up records that a broker still has.",
        module="aquifer_manager.domain.scrub.repair",
        old="if not (sources.is_whole or parts):",
        new="if parts or not sources.is_whole:",
        rule=1,
        scenario=_LOST_LOCAL_SEGMENT,
    ),
    Bug(
        name="scrub-overlooks-local-copies",
        description="A scrub overlooks the leader's copy of a lost segment, and has the operator give up its records.",
        module="aquifer_manager.domain.scrub.local_copies",
        old="if segment.is_compacted:",
        new="if not segment.is_compacted:",
        rule=1,
        scenario=_LOST_LOCAL_SEGMENT,
    ),
    Bug(
        name="round-is-revealed-early",
        description="A coordinator acknowledges a round that only an unprotected database has.",
        module="aquifer_coordinator.domain.journal",
        old="or not is_protected",
        new="or is_protected is None",
        rule=1,
        scenario="disks/in_wal_files/lose_all_after_commit_transaction_in_in_wal_files",
    ),
    Bug(
        name="markers-precede-offsets",
        description="A transaction's records become visible before the bucket has its group offsets.",
        module="aquifer_broker.transactions.coordinator",
        old="if state.commits_offsets and not secured.is_set():",
        new="if state.commits_offsets and secured.is_set():",
        rule=2,
        scenario="disks/in_wal_files/lose_all_after_process_exactly_once_in_in_wal_files",
    ),
    Bug(
        name="failed-marker-is-dropped",
        description="A transaction completes although one of its shards has not taken the marker.",
        module="aquifer_broker.transactions.markers",
        old="                    failed[partition] = result.code",
        new="                    continue",
        rule=1,
        scenario="stateless/in_wal_files+in_wal_files/spread,begin_across_shards,crash_before_markers,end_transaction",
    ),
    Bug(
        name="rewind-is-not-saved",
        description="A group's lower offset is acknowledged like a plain commit.",
        module="aquifer_metadata.domain.recovery.awaited",
        old="        if await self.is_exposed():",
        new="        if not await self.is_exposed():",
        rule=2,
        scenario="disks/in_wal_files/lengthen_retention,lose_all_after_rewind_group_in_in_wal_files",
    ),
    Bug(
        name="deletion-is-not-saved",
        description="With a protected database, the deletion of a topic is acknowledged before the bucket has it.",
        module="aquifer_metadata.servicer.awaited_manifests",
        old="return name in _REMOVE_OR_PROTECT or (",
        new="return name in _REMOVE_OR_PROTECT and (",
        rule=4,
        scenario="disks+durable/in_wal_files/lose_all_after_delete_topic_in_in_wal_files",
    ),
    Bug(
        name="rebuild-inverts-notices",
        description=(
            "A rebuild gives a transaction the opposite outcome in the shards that had not "
            "mirrored their markers."
        ),
        module="aquifer_admin.recovery.journal.replay",
        old="*identity, notice.commit",
        new="*identity, not notice.commit",
        rule=1,
        scenario=(
            "stateless+durable/in_wal_files+in_wal_files+in_wal_files/spread,begin_across_shards,crash_between_markers,lose_region"
        ),
    ),
    Bug(
        name="promotion-hides-late-records",
        description="A promotion reports success although the source took records just before the copy was sealed.",
        module="aquifer_manager.adapters.links.promotion",
        old="watched(self.names) if row.lag]",
        new="watched(self.names) if row.lag < 0]",
        rule=1,
        scenario="stateless/linked/promote_on_word_past_write_at_SealLinkedTopics",
    ),
    Bug(
        name="link-trusts-leader-epochs",
        description=(
            "A link goes on copying from a source that was restored, and has other records at the "
            "copied offsets."
        ),
        module="aquifer_manager.adapters.links.partition",
        old="if has_last and not await self._has_last_batch(source, seen, extent, configs):",
        new="if False:",
        rule=1,
        scenario=_RESTORED_SOURCE,
    ),
    Bug(
        name="link-overlooks-absent-source",
        description=(
            "A link compares histories only after an election, and misses a restore that has kept "
            "the leader epoch."
        ),
        module="aquifer_manager.adapters.links.partition",
        old='"""\n        self._checked_epoch = None\n\n',
        new='"""\n\n',
        rule=1,
        scenario=_RESTORED_SOURCE,
    ),
    Bug(
        name="catch-up-trusts-offsets",
        description=(
            "A catch-up succeeds once the copy has enough offsets, although the source has other "
            "records at them."
        ),
        module="aquifer_manager.adapters.links.promotion",
        old="elif not all(one.is_confirmed for one in copy.partitions):",
        new="elif False:",
        rule=3,
        scenario="stateless/linked+linked+linked+linked/cut_source_power,catch_up",
    ),
    Bug(
        name="compaction-ignores-full-disk",
        description="Compaction replaces segments with a copy that lacks the batches for which the disk had no room.",
        module="aquifer_broker.log.compaction.compactor",
        old="staged.append([kept.data],",
        new="with suppress(OSError): staged.append([kept.data],",
        rule=1,
        scenario=(
            "disks/compacted_on_disks+compacted_on_disks/erase_key,fill_disk_briefly_at_compaction_write_4,hours_pass"
        ),
    ),
    Bug(
        name="repeat-keeps-rewinds",
        description="A repeated rebuild leaves groups where an attempt with fewer objects has moved them back.",
        module="aquifer_metadata.adapters.postgres.recovery.repeats",
        old="stored[position] <= row[position]",
        new="stored[position] >= row[position]",
        rule=2,
        scenario=(
            "disks/with_running_group+with_running_group+with_running_group/"
            "produce,delete_topic,rebuild_with_late_mirror"
        ),
    ),
    Bug(
        name="rebuild-leaves-holes",
        description="A rebuild does not look for the batches of lost mirror objects among the WAL files.",
        module="aquifer_admin.recovery.journal.log_sources",
        old="self.passed() if holes else []",
        new="[]",
        rule=1,
        scenario="disks/in_wal_files+in_wal_files/lose_rounds",
    ),
    Bug(
        name="rebuild-omits-stand-ins",
        description=(
            "A rebuild lets the journal name WAL files that it was to make of a segment, and does "
            "not write them."
        ),
        module="aquifer_admin.recovery.journal.stand_ins",
        old="if offsets[-1] < offset:",
        new="if offsets[-1] >= offset:",
        rule=1,
        scenario="disks/in_wal_files+in_wal_files/tier_more,lose_one_copy_of_each",
    ),
    Bug(
        name="watch-trusts-copied-ends",
        description="A link overlooks the records that take the lost offsets of a promoted topic's source.",
        module="aquifer_manager.adapters.links.following",
        old="if log.end < end]",
        new="if log.end < 0]",
        rule=5,
        scenario="stateless/promoted+promoted+promoted/cut_source_power,-,write_to_source",
    ),
    Bug(
        name="untiered-topic-keeps-wal-files",
        description=(
            "After a rebuild, erasing a leader-based topic that has no segment leaves its WAL "
            "files in the bucket."
        ),
        module="aquifer_metadata.adapters.postgres.trash.store",
        old="if row.is_tiered or row.restored_from else 0",
        new="if row.restored_from else 0",
        rule=4,
        scenario="disks/leader_based/delete_topic,lose_region,empty_trash",
    ),
)
