"""Restores a lost or outdated database from the object store.

`plan` decides what to restore, `preview` works out the result, and `apply` writes it. A rebuild
that was interrupted at any point is completed by planning and applying it again.

`apply` works in stages. It checks that the cluster does not run on another database, and adds the
stored segments that the database lacks. It then restores topics, settings and group offsets, which
begins a *recovery* in the metadata service. Next it rebuilds the journal of the coordinated topics,
records the offsets that are lost, and audits the result. The recovery can outlast the command: it
ends once the journal is written and every awaited broker has reported its logs (see the metadata
service's `RecoveryState`).

Segments come first, because a broker that started without some of them would raise its log start
offset. The command needs no record of its stage, since each run compares the store with the
database. The cost is that a repeated rebuild lists the store again.
"""

from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, replace

from aquifer_client.rebuild.plan import Action, PlannedSegment, find_losses
from aquifer_core.cluster_metadata.gaps import Gap, without
from aquifer_core.cluster_metadata.metadata_topic import TopicState, state_of
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.health.findings import Finding
from aquifer_rpc.convert.health import gap_from_pb
from aquifer_rpc.request_context import despite_outdated_database

from aquifer_admin.health.audit import audit_database, gaps_by_partition
from aquifer_admin.metadata_topic.state import read_topic_in_use, set_state
from aquifer_admin.output.errors import UsageError
from aquifer_admin.output.progress import Progress, unobserved
from aquifer_admin.recovery.clients import Clients
from aquifer_admin.recovery.cluster_restore import ClusterRestore, plan_own_restore
from aquifer_admin.recovery.database import (
    complete_segment_rebuild,
    record_restored_topics,
    record_trashed_ends,
    restore_kept_starts,
)
from aquifer_admin.recovery.journal.rebuild import RebuiltJournal, rebuild_journal
from aquifer_admin.recovery.journal.tiered import Segment
from aquifer_admin.recovery.ownership import Ownership
from aquifer_admin.recovery.reach import Reach, Settled, find_reach
from aquifer_admin.recovery.rebuild_plan import (
    PartitionKey,
    PlannedSegments,
    StoredSegments,
    spooled_plans,
)
from aquifer_admin.recovery.rebuilding import Holdings, RecordedGaps, plan_segments, read_holdings
from aquifer_admin.recovery.recorded_gaps import revise_gaps
from aquifer_admin.recovery.segment_writer import write_segments
from aquifer_admin.services.metadata import Metadata

_LISTING_S = 300.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to restore. Segments are compared with the database only when they are added, since the
    steps before may change it.

    Attributes:
        topic: Only topics with this name.
        offline: No broker node is running on this database.
        segments: The stored segments that are not known to be another cluster's.
        ownership: The ownership by topic id; empty if no cluster was chosen.
        restore: The restore of topics, settings and group offsets; None if only segments are
            restored.
        metadata_topic: The topic that has held the segment metadata, if PostgreSQL is to replace
            it.
        keep_stale: Also append the batches whose keys have been written again since.
    """

    topic: str | None
    offline: bool
    holdings: Holdings
    segments: StoredSegments
    ownership: Mapping[str, Ownership]
    restore: ClusterRestore | None
    metadata_topic: TopicInfo | None
    gaps: RecordedGaps
    keep_stale: bool = False

    @property
    def other_topics(self) -> list[tuple[str, str, Ownership]]:
        """Name, id and ownership of the stored topics that may be another cluster's."""
        return [
            (name, topic_id, self.ownership[topic_id])
            for name, topic_id in sorted({key[:2] for key in self.holdings.segments})
            if self.ownership.get(topic_id, Ownership.OWN) is not Ownership.OWN
        ]


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """What a rebuild did, or would do. `refused` has the reasons by segment id.

    Attributes:
        losses: The offsets of segments that cannot be used, in the partitions that are not coordinated.
    """

    plan: Plan
    segments: PlannedSegments
    refused: Mapping[str, str]
    restore: ClusterRestore | None
    journal: RebuiltJournal | None
    findings: Sequence[Finding]
    losses: Mapping[PartitionKey, Sequence[range]]
    reach: Sequence[Reach]

    @property
    def is_complete(self) -> bool:
        """Whether nothing was corrupt, refused, lost or overwritten."""
        return not (
            self.refused
            or self.losses
            or self.plan.holdings.damage
            or (self.journal and self.journal.damage)
            or (self.journal and any(log.overwriting for log in self.journal.partitions))
            or (self.restore and self.restore.corrupt)
            or any(finding.is_error for finding in self.findings)
        )


async def plan(
    clients: Clients,
    *,
    topic: str | None = None,
    segments_only: bool = False,
    cluster_id: str | None = None,
    brokers: Sequence[int] = (),
    keep_stale: bool = False,
    progress: Progress = unobserved,
) -> Plan:
    """Reads the store, chooses the cluster, and returns what to restore. Writes nothing.

    The arguments are the options of `aquifer metadata rebuild`.

    Raises:
        UsageError: The options contradict each other.
        InvalidRequestError: The cluster is ambiguous or unknown, or the database has another one.
    """
    segments_only = segments_only or topic is not None
    if segments_only and (cluster_id or brokers):
        raise UsageError(
            "--cluster-id and --broker cannot be combined with --topic or --segments-only"
        )
    metadata, storage = clients.metadata, clients.storage
    state = await metadata.describe_recovery()
    offline = not state.live_brokers
    with despite_outdated_database():
        # A full rebuild of a stopped cluster puts segment metadata into PostgreSQL, so a metadata
        # topic that is in use must be retired.
        topic_to_retire = (
            await read_topic_in_use(metadata) if offline and not segments_only else None
        )
        holdings = await read_holdings(storage, topic, progress)
        dry_run = restore = None
        if not segments_only:
            dry_run = await plan_own_restore(
                metadata,
                storage,
                holdings,
                current_id="" if offline else state.cluster_id,
                wanted_id=cluster_id,
                brokers=brokers,
            )
            # Topics and settings are restored if no broker runs, the operator has named brokers,
            # the database is out of date, or the dry run took them from a manifest. Otherwise only
            # segments are restored, and the dry run just tells which topics are this cluster's.
            if dry_run and (
                offline or brokers or state.outdated or dry_run.result.source == "manifest"
            ):
                restore = dry_run
        gaps = await _recorded_gaps(metadata, restore, state.cluster_id)
    return Plan(
        topic=topic,
        offline=offline,
        holdings=holdings,
        segments=dry_run.without_foreign(holdings.segments) if dry_run else holdings.segments,
        ownership=dry_run.ownership if dry_run else {},
        restore=restore,
        metadata_topic=topic_to_retire,
        gaps=gaps,
        keep_stale=keep_stale,
    )


async def _recorded_gaps(
    metadata: Metadata, restore: ClusterRestore | None, cluster_id: str
) -> RecordedGaps:
    """Returns the known gaps (lost offsets) by topic id and partition.

    They come from the database, whose cluster id is `cluster_id`. For a restored coordinated
    partition, the manifest's gaps are added, and only the manifest says which gaps are accepted.
    """
    # A new database has no gaps, and reading a snapshot would make it record a database position.
    is_new_database = restore is not None and restore.result.cluster_id != cluster_id
    recorded = {} if is_new_database else gaps_by_partition(await metadata.snapshot())
    gaps = dict[tuple[str, int], Sequence[Gap]](recorded)
    if restore:
        for log in (*restore.result.known_logs, *restore.result.trashed_logs):
            key = log.topic_id, log.partition
            open_in_database = (gap for gap in recorded.get(key, ()) if not gap.accepted)
            gaps[key] = [*map(gap_from_pb, (*log.accepted_gaps, *log.open_gaps)), *open_in_database]
    return gaps


async def preview(clients: Clients, planned: Plan, progress: Progress = unobserved) -> Outcome:
    """Works out what `apply` would restore. Writes nothing."""
    run = _Run(clients, planned, progress)
    with despite_outdated_database():
        await run.compare_segments(replaces_topic=planned.metadata_topic is not None)
        await run.rebuild_journal()
        await run.find_settled()
    return run.outcome()


async def apply(clients: Clients, planned: Plan, progress: Progress = unobserved) -> Outcome:
    """Runs the steps of the rebuild in order. A step that the plan does not need does nothing.

    Raises:
        PreconditionError: The cluster is running, or segments alone do not bring its database up to date.
    """
    run = _Run(clients, planned, progress)
    with despite_outdated_database():
        await run.require_stopped()
        await run.retire_metadata_topic()
        await run.compare_segments(replaces_topic=False)
        # Segments first: a broker that starts with some of them missing would raise its log start offset.
        await run.add_segments()
        await run.read_trash()
        await run.restore_cluster()
        await run.retry_refused_segments()
        await run.restore_fates()
        await run.rebuild_journal()
        await run.find_settled()
        await run.record_losses()
        await run.complete_segments()
        await run.audit()
    return run.outcome()


class _Run:
    """One run of a rebuild. Each public method is a step, and later steps use the earlier results.

    Attributes:
        _segments: The planned action for each stored segment, by partition. A partition's key is
            its topic, topic id and number.
        _lacking: The segments whose offsets belong to their log, but cannot be read.
        _refused: The reason for each segment that metadata has rejected, by segment id.
        _settled: The offsets that are no loss, because they were deleted or their loss was
            accepted, by topic id and partition number.
    """

    def __init__(self, clients: Clients, planned: Plan, progress: Progress) -> None:
        self._clients = clients
        self._metadata, self._storage = clients.metadata, clients.storage
        self._plan = planned
        self._progress = progress
        # A restore that has really run permits writes to the journal. This run therefore uses a
        # copy, so that the plan's restore remains a dry run.
        self._restore = deepcopy(planned.restore)
        self._segments = spooled_plans()
        self._lacking: dict[PartitionKey, list[PlannedSegment]] = {}
        self._refused: Mapping[str, str] = {}
        self._trashed_ids: set[str] = set()
        self._journal: RebuiltJournal | None = None
        self._findings: Sequence[Finding] = ()
        self._settled: Settled = {
            key: [gap.offsets for gap in gaps if gap.accepted] for key, gaps in planned.gaps.items()
        }

    async def require_stopped(self) -> None:
        """Fails if the cluster runs on another database."""
        if self._restore is not None:
            await self._restore.require_stopped(self._metadata, self._storage)

    async def retire_metadata_topic(self) -> None:
        """Retires the metadata topic, because PostgreSQL accepts no segments while that is in use."""
        if (topic := self._plan.metadata_topic) is not None:
            await set_state(self._metadata, topic, state_of(topic), TopicState.RETIRED)

    async def compare_segments(self, *, replaces_topic: bool) -> None:
        """Plans an action for each stored segment by comparing it with the database.

        With `replaces_topic`, partitions whose metadata is still in the metadata topic count as
        empty.
        """
        self._segments = await plan_segments(
            self._metadata,
            self._plan.segments,
            offline=self._plan.offline,
            replaces_topic=replaces_topic,
            gaps=self._plan.gaps,
            lineages=self._clients.lineages,
            progress=self._progress,
        )
        for key, segments in self._segments.items():
            if lacking := [segment for segment in segments if segment.is_lacking]:
                self._lacking[key] = lacking

    async def add_segments(self) -> None:
        """Writes the missing segments to the database. A refused segment does not stop the others."""
        self._refused = await write_segments(self._metadata, self._segments, self._progress)

    async def read_trash(self) -> None:
        """Records what the trash has, before the cluster can make any deletion final."""
        self._trashed_ids = await record_trashed_ends(self._clients)

    async def restore_cluster(self) -> None:
        """Restores topics, settings and group offsets, and makes this database the cluster's owner."""
        if self._restore is not None:
            await self._restore.take_over(self._metadata, self._storage)

    async def retry_refused_segments(self) -> None:
        """Writes the refused segments again, since the restore may have cancelled the partition
        deletion that blocked them.
        """
        if self._restore is not None and self._refused:
            again = await plan_segments(
                self._metadata,
                self._plan.segments,
                offline=self._plan.offline,
                gaps=self._plan.gaps,
                lineages=self._clients.lineages,
            )
            self._refused = await write_segments(self._metadata, again, self._progress)

    async def restore_fates(self) -> None:
        """Restores until when deleted records are kept, and which of them were erased."""
        deleted = self._restore.result.trashed_topics if self._restore else ()
        state = await self._metadata.describe_recovery()
        await restore_kept_starts(self._clients, state.cluster_id, {*deleted, *self._trashed_ids})

    async def complete_segments(self) -> None:
        """Tells the metadata service that the segments are complete, for the sake of Apache Kafka.

        After a cluster's restore, this only records Kafka's topics that came back from the trash.
        After a rebuild of segments alone, it lets Kafka use the database again, unless the rebuild
        was limited to one topic.
        """
        if self._restore is not None and self._is_restored:
            cluster_id = self._restore.result.cluster_id
            await record_restored_topics(self._metadata, self._plan.holdings, cluster_id)
        elif self._plan.topic is None:
            await complete_segment_rebuild(self._metadata, self._plan.holdings)

    async def rebuild_journal(self) -> None:
        """Rebuilds the journal of the coordinated topics, as a dry run unless the cluster is restored.

        Brokers and coordinators do not start until the journal's last part is written.
        """
        if (restore := self._restore) is None or not restore.options.restores_journal:
            return

        async def list_again(topic: str) -> Iterator[Segment]:
            """Returns a topic's usable segments from a new listing, and records any new ones."""
            stored = (await read_holdings(self._storage, topic, self._progress)).segments
            again = await plan_segments(
                self._metadata,
                restore.without_foreign(stored),
                offline=True,
                replaces_topic=True,
                gaps=self._plan.gaps,
                lineages=self._clients.lineages,
            )
            if not self._is_restored:
                return _recorded(again, ())
            return _recorded(again, await write_segments(self._metadata, again, self._progress))

        self._journal = await rebuild_journal(
            self._clients,
            restore,
            _recorded(self._segments, self._refused),
            list_again,
            self._progress,
            lacking=[segment for segments in self._lacking.values() for segment in segments],
            keep_stale=self._plan.keep_stale,
        )

    async def find_settled(self) -> None:
        """Adds the offsets below each log start to `_settled`, so that they do not count as lost.

        Those offsets were deleted on purpose. They can look lost if only some of their segments'
        objects have been deleted from the bucket.
        """
        if not any(find_losses(self._segments[key]) for key in self._lacking):
            return
        settled = defaultdict(list, {key: list(ranges) for key, ranges in self._settled.items()})
        for page in await self._metadata.list_stored_offsets.within(_LISTING_S)(
            topic=self._plan.topic or ""
        ):
            for stored in page.partitions:
                where = stored.topic_id_partition
                settled[where.topic_id, where.partition].append(range(stored.log_start_offset))
        self._settled = settled

    async def record_losses(self) -> None:
        """Records the lost offsets as gaps, and adds the awaited segments to the database.

        An awaited segment's data is missing, but may still arrive. Until then, its gap fails the
        audit. The gaps of coordinated partitions are not recorded here: the journal's rebuild has
        recorded them, and has chosen which segments to await.
        """
        losses, awaited_by_journal = self._losses, self._journal.awaited if self._journal else set()
        # To be written, a segment needs a writing action: `FINISH` if the database already has a
        # row for it, and otherwise `ADD`.
        awaited = {
            key: [
                replace(segment, action=Action.FINISH if segment.has_row else Action.ADD)
                for segment in segments
                if segment.action is Action.AWAIT
                and (key in losses or segment.metadata.segment_id.id in awaited_by_journal)
            ]
            for key, segments in self._lacking.items()
        }
        if self._is_restored:
            for (_, topic_id, partition), lost in losses.items():
                await revise_gaps(self._metadata, topic_id, partition, "lost", lost)
        if any(awaited.values()):
            refused = await write_segments(self._metadata, awaited, self._progress)
            self._refused = {**self._refused, **refused}

    async def audit(self) -> None:
        """Finds the offsets that are still missing."""
        self._findings = await audit_database(self._metadata, self._plan.topic or "")

    def outcome(self) -> Outcome:
        return Outcome(
            plan=self._plan,
            segments=self._segments,
            refused=self._refused,
            restore=self._restore,
            journal=self._journal,
            findings=self._findings,
            losses=self._losses,
            reach=find_reach(self._recovered, self._journal, self._settled),
        )

    @property
    def _recovered(self) -> PlannedSegments:
        """The planned segments, without those of topics that stay deleted and have no rebuilt logs."""
        result = self._restore.result if self._restore else None
        deleted = set(result.excluded_topic_ids) - set(result.topic_ids) if result else set()
        deleted -= {log.topic_id for log in self._journal.partitions} if self._journal else set()
        return self._segments.where(lambda key: key[1] not in deleted)

    @property
    def _losses(self) -> dict[PartitionKey, list[range]]:
        """The lost offsets of each partition that is not coordinated and has some.

        They are the offsets of unreadable segments, except for those that were deleted or whose
        loss was accepted (`_settled`). `key[1:]` is a partition's topic id and number.
        """
        logs = self._journal.partitions if self._journal else ()
        coordinated = {(log.topic_id, log.partition) for log in logs}
        recovered = self._recovered
        return {
            key: lost
            for key in self._lacking
            if key in recovered
            and key[1:] not in coordinated
            and (lost := without(find_losses(recovered[key]), self._settled.get(key[1:], ())))
        }

    @property
    def _is_restored(self) -> bool:
        return bool(self._restore and self._restore.result.version)


def _recorded(planned: PlannedSegments, refused: Container[str]) -> Iterator[Segment]:
    """Yields the segments that the journal's rebuild may rely on, except for `refused` ones.

    These are mainly the readable segments. A complete segment that the database already knows
    counts too, even if it is being deleted, because it still shows how far the log reached. It does
    not count if all its offsets are lost, as when the segment that replaces it cannot be read.
    """
    for segments in planned.values():
        losses = find_losses(segments)
        for segment in segments:
            is_known = segment.action is Action.KNOWN and not segment.stored.missing_keys
            is_usable = segment.is_readable or (is_known and without([segment.offsets], losses))
            if is_usable and segment.metadata.segment_id.id not in refused:
                yield segment.metadata
