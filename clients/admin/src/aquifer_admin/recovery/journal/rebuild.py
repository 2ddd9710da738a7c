"""Rebuilds the journal of the coordinated topics from the bucket.

It reads the mirror, WAL files and segments, replays each partition's log, and writes the result as
a new generation of the journal.

The journal records which batch got which offset, and the mirror is its copy in the bucket. An entry
is an encoded batch or transaction marker. A batch's entry is a placeholder that points into a WAL
file. An undecided batch is in a WAL file, but has no entry; a shard's floor is the WAL epoch up to
which no batch is undecided. A lacking segment is one whose records cannot be read. A stale batch is
an undecided one that would undo later writes to a compacted topic. The manifest is the cluster
manifest from which the topics were restored. A rehearsal is a rebuild with a read-only store.
"""

import sqlite3
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, groupby, islice
from typing import Final

from aquifer_client.rebuild.late_files import read_files
from aquifer_client.rebuild.plan import PlannedSegment
from aquifer_core.cluster_metadata.gaps import merged, offsets_text, without
from aquifer_core.cluster_metadata.hand_over import latest_logs
from aquifer_core.cluster_metadata.transactions import Decision
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.errors import CorruptDataError, PreconditionError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.entries import Bounds, Kind, Marker, batch_of, split_entries
from aquifer_core.journal.logs import LogKey, log_key, split_key, wal_namespace
from aquifer_core.journal.placeholder import Coordinates, coordinates_of
from aquifer_core.journal.shards import name_in_shard
from aquifer_core.journal.store import JournalStore, StoredLog
from aquifer_core.producers.state import ProducerState
from aquifer_rpc.convert.health import gap_from_pb

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.output.progress import Progress
from aquifer_admin.recovery.clients import Clients
from aquifer_admin.recovery.cluster_restore import ClusterRestore
from aquifer_admin.recovery.journal.file_listing import FileListing
from aquifer_admin.recovery.journal.holes import entries_within, fits, review_attempt
from aquifer_admin.recovery.journal.log_sources import LogSources
from aquifer_admin.recovery.journal.mirror_reader import Generation, read_journal
from aquifer_admin.recovery.journal.replay import Evidence
from aquifer_admin.recovery.journal.shards import LogShards
from aquifer_admin.recovery.journal.spool import Spool
from aquifer_admin.recovery.journal.stale import StaleBatches, Verdict
from aquifer_admin.recovery.journal.stand_ins import StandIns
from aquifer_admin.recovery.journal.takeover import take_over
from aquifer_admin.recovery.journal.tiered import Segment, TieredPart, read_producers
from aquifer_admin.recovery.journal.wal_reader import in_order_of_arrival, read_sections
from aquifer_admin.recovery.journal.writer import GenerationWriter
from aquifer_admin.recovery.rebuild_plan import partition_key
from aquifer_admin.recovery.spooled_lists import SpooledLists

_AT_ONCE: Final = 16

ListSegments = Callable[[str], Awaitable[Iterable[Segment]]]
"""Lists the segments of a topic name again, and records them unless this is a dry run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RebuiltLog:
    """A coordinated partition after its `LogReplay`. `gaps` omits the accepted losses."""

    topic: str
    topic_id: str
    partition: int
    start_offset: int
    untiered_from: int
    reordered_from: int | None
    next_offset: int
    left_out: int
    open_transactions: int
    gaps: Sequence[range]
    stale_files: Sequence[str]
    overtaken: Sequence[range]
    overwriting: Sequence[range]
    unbroken_ms: int
    newest_ms: int


@dataclass(slots=True, kw_only=True)
class RebuiltJournal:
    """The result: the partitions, what could not be restored, and the ids of the segments without
    data that the logs include.
    """

    generation: int = 0
    partitions: list[RebuiltLog] = field(default_factory=list)
    damage: list[str] = field(default_factory=list)
    awaited: set[str] = field(default_factory=set)


async def rebuild_journal(
    clients: Clients,
    restore: ClusterRestore,
    segments: Iterable[Segment],
    list_segments: ListSegments,
    progress: Progress,
    *,
    lacking: Sequence[PlannedSegment] = (),
    keep_stale: bool = False,
) -> RebuiltJournal:
    """Rebuilds the journal after the cluster's restore, as a dry run if the restore was one.

    Args:
        segments: The segments that the database gets.
        lacking: The segments whose records cannot be read.
        keep_stale: Appends stale batches instead of leaving them out.

    Raises:
        PreconditionError: The temporary directory is full.
    """
    try:
        with closing(Spool()) as spool, closing(FileListing()) as files:
            rebuild = _Rebuild(clients, restore, spool, files, progress)
            shards = await rebuild.read(segments, lacking, list_segments)
            return await rebuild.write(shards, keep_stale=keep_stale)
    except sqlite3.OperationalError as error:
        raise PreconditionError(
            f"cannot sort the journal in a temporary file: {error}; point TMPDIR at a directory"
            " with free space, and repeat"
        ) from error


class _Rebuild:
    """One rebuild of the journal: `read` collects the sources, and `write` replays and stores them.

    Attributes:
        _spool: The entries and the undecided batches, by log.
        _database: The journal in the database; None unless it belongs to this cluster.
        _floor: The new generation's floor, which is no lower than any WAL epoch that was found.
        _mirrored_epoch: The highest WAL epoch of any round that was read.
        _decided_epoch: The lowest floor of the shards that were read.
        _logs: What is known of each log to rebuild, besides its entries.
        _trimmed_offsets: The offset below which an undamaged mirror has released a log's entries.
        _manifest_shards: The shard of each log in the manifest.
        _names: The topic names, by id.
        _with_start: The logs whose start offset is recorded.
        _restored: The ids of the restored topics, including those in the trash.
        _ignored: The ids of the topics that the restore has excluded.
    """

    def __init__(
        self,
        clients: Clients,
        restore: ClusterRestore,
        spool: Spool,
        files: FileListing,
        progress: Progress,
    ) -> None:
        self._metadata, self._storage = clients.metadata, clients.storage
        self._journal = clients.journal
        self._restore = restore
        self._spool = spool
        self._progress = progress
        self._cluster_id = restore.result.cluster_id
        self._mirror = clients.mirror_of(self._cluster_id)
        self._wal = clients.files_of(wal_namespace(self._cluster_id))
        self._database: JournalStore | None = None
        self._result = RebuiltJournal()
        self._floor = self._mirrored_epoch = self._decided_epoch = 0
        self._files = files
        self._logs: defaultdict[LogKey, Evidence] = defaultdict(Evidence)
        self._segments = SpooledLists[LogKey, Segment](
            Segment.SerializeToString, Segment.FromString
        )
        self._lacking: defaultdict[LogKey, list[PlannedSegment]] = defaultdict(list)
        self._trimmed_offsets: dict[LogKey, int] = {}
        self._manifest_shards = {
            _key_of(log.topic_id, log.partition): log.shard for log in restore.result.known_logs
        }
        ids = list(map(KafkaUuid.parse, restore.result.topic_ids))
        trashed = {
            KafkaUuid.parse(topic_id): name
            for topic_id, name in restore.result.trashed_topics.items()
        }
        self._names = dict(zip(ids, restore.result.topics, strict=True)) | trashed
        # Each log in the manifest, including those in the trash, starts with the manifest's values.
        for log in (*restore.result.known_logs, *restore.result.trashed_logs):
            # None means that the topic leaves its timestamp type to the brokers.
            has_append_time = log.timestamp_type == "LogAppendTime" if log.timestamp_type else None
            self._logs[_key_of(log.topic_id, log.partition)] = Evidence(
                manifest_epoch=log.leader_epoch,
                leader_epoch=log.leader_epoch,
                start_offset=log.log_start_offset,
                end_offset=log.end_offset,
                log_append_time=has_append_time,
                decisions=[
                    Decision(
                        producer_id=decision.producer_id,
                        producer_epoch=decision.producer_epoch,
                        coordinator_epoch=decision.coordinator_epoch,
                        committed=decision.committed,
                    )
                    for decision in log.decisions
                ],
                decided_from=log.end_offset,
                accepted=[gap_from_pb(gap).offsets for gap in log.accepted_gaps],
                is_compacted=log.is_compacted,
            )
        self._with_start = set(self._logs)
        # Any restored topic may have logs in the journal, because it may have been converted since
        # the manifest. Topics are tracked by id, because a topic in the trash keeps its logs while
        # another topic may have its name.
        self._restored = frozenset([*ids, *trashed])
        self._ignored = (
            set(map(KafkaUuid.parse, restore.result.excluded_topic_ids)) - self._restored
        )

    async def read(
        self,
        segments: Iterable[Segment],
        lacking: Sequence[PlannedSegment],
        list_segments: ListSegments,
    ) -> LogShards:
        """Reads the journal, the WAL files above the floor and the segments; returns the logs' shards.

        The mirror is read before the WAL files are listed, because a running cluster stores a file
        before it mirrors the file's batches.
        """
        self._progress("reading the journal", None)
        in_database = await self._journal.describe()
        self._database = self._journal if in_database.cluster_id == self._cluster_id else None
        # The version is 0 unless the restore has really run.
        may_write = bool(self._restore.result.version) and not self._restore.read_only
        generations, self._result.generation = await read_journal(
            self._mirror, self._database, self._spool, may_write=may_write
        )
        shards = LogShards(generations, self._manifest_shards)
        self._decided_epoch = shards.lowest_floor
        async with aclosing(self._wal.stream()) as listing:
            await self._files.add(listing)
        self._mirrored_epoch = max(generation.wal_epoch for generation in generations.values())
        self._floor = max(in_database.wal_floor, self._files.newest_epoch, self._mirrored_epoch)
        for generation in generations.values():
            self._result.damage += generation.damage
            self._apply_bounds(generation)
        recent = in_order_of_arrival(self._files.above(shards.lowest_floor))
        advance = self._progress("reading WAL files", len(recent))
        for start in range(0, len(recent), _AT_ONCE):
            await self._read_files(files := recent[start : start + _AT_ONCE], shards)
            advance(len(files))
        self._apply_hand_overs()
        self._add_segments(segments)
        self._add_lacking_segments(lacking)
        await self._name_topics()
        # During a rehearsal the cluster still runs, and may have tiered more since the segments
        # were listed. So the segments of each topic that has a gap are listed again.
        for name in sorted({self._name(key) for key in self._logs if self._sources(key).gaps()}):
            self._add_segments(await list_segments(name))
        # A shard whose logs have segments was in use, so its mirror should not be empty.
        for shard in sorted(set(map(shards.shard_of, self._segments))):
            if shards.generation_of(shard).is_empty:
                mirror = name_in_shard("the mirror", shard)
                self._result.damage.append(
                    f"{mirror} is missing, so recent records may appear twice"
                )
        return shards

    async def write(self, shards: LogShards, *, keep_stale: bool) -> RebuiltJournal:
        """Replays each log, and writes the new generation unless this is a dry run.

        Sealing the generation prevents a repeated rebuild from replacing it. It is sealed only if
        there was no damage and no stale batch was left out.
        """
        writer = None
        # The version is 0 unless the restore has really run.
        if version := self._restore.result.version:
            writer = GenerationWriter(
                self._metadata,
                None if self._restore.read_only else self._mirror,
                version=version,
                generation=self._result.generation,
                floor=self._floor,
            )
        keys = sorted(self._logs, key=lambda key: (self._name(key), key))
        advance = self._progress("replaying the journal", len(keys))
        # The first shard comes last, because its last round seals the generation.
        for shard, shard_keys in groupby(
            sorted(keys, key=shards.shard_of, reverse=True), shards.shard_of
        ):
            if writer is not None:
                await writer.begin_shard(shard)
            generation = shards.generation_of(shard)
            stale = StaleBatches(self._spool, generation, self._files, self._wal)
            # The tiered states of a page of logs are read in parallel. The replays run one by one.
            while page := list(islice(shard_keys, _AT_ONCE)):
                for key, (tiered, producers) in zip(
                    page, await in_parallel(map(self._read_tiered_state, page)), strict=True
                ):
                    # With `keep_stale`, the log is judged as not compacted, so no batch is stale.
                    checks_for_stale = self._logs[key].is_compacted and not keep_stale
                    verdicts = await stale.judge(key, is_compacted=checks_for_stale)
                    await self._replay(
                        key,
                        tiered,
                        producers,
                        writer,
                        verdicts,
                        lacks_rounds=bool(generation.damage),
                    )
                    advance(1)
        self._result.partitions.sort(key=lambda log: (log.topic, log.topic_id, log.partition))
        if writer is not None:
            # The operator may want to repeat the rebuild with `keep_stale`, which a seal would
            # prevent.
            has_stale = any(partition.stale_files for partition in self._result.partitions)
            recent = (file.id for file in self._files.above(shards.lowest_floor))
            await writer.finish(
                read_files(shards.lowest_floor, recent), seal=not (self._result.damage or has_stale)
            )
        return self._result

    def _apply_bounds(self, generation: Generation) -> None:
        """Raises each log's bounds to those in a generation, and requeues its displaced batches."""
        for key, bounds in generation.bounds.items():
            if _topic_of(key) not in self._ignored:
                self._raise_bounds(key, bounds)
                self._take_displaced(key)
                if not generation.damage:
                    self._trimmed_offsets[key] = bounds.released_offset

    def _raise_bounds(self, key: LogKey, bounds: Bounds) -> None:
        log = self._logs[key]
        log.leader_epoch = max(log.leader_epoch, bounds.leader_epoch)
        log.start_offset = max(log.start_offset, bounds.log_start_offset)
        log.end_offset = max(log.end_offset, bounds.released_offset)
        log.released_offset = max(log.released_offset, bounds.released_offset)

    def _take_displaced(self, key: LogKey) -> None:
        """Makes a log's displaced batches undecided again, so that the replay appends them.

        An entry is displaced if a coordinator assigned its offsets again after a database failover.
        Such batches were acknowledged, so they must be kept. Displaced markers are dropped, but the
        offsets of aborts are remembered.
        """
        log = self._logs[key]
        for entry in self._spool.take_displaced(key):
            batch = batch_of(entry)
            log.leader_epoch = max(log.leader_epoch, batch.partition_leader_epoch)
            if entry[0] == Kind.MARKER:
                if not (marker := Marker.decode(entry)).commit:
                    log.displaced_aborts.setdefault(marker.producer_id, []).append(marker.offset)
            elif (file := coordinates_of(batch).file) in self._files:
                self._spool.add_batch(key, batch, self._files[file].created_ms, was_accepted=True)
            else:
                self._note_damage(
                    key,
                    f"WAL file {file}, which had offset {batch.base_offset} before a database"
                    " failover, is missing",
                )

    async def _read_files(self, files: Sequence[WalFile], shards: LogShards) -> None:
        """Reads WAL files, and adds their batches to the spool.

        A section is skipped if its topic is ignored, or if the file is at or below its log's floor.
        """
        read = partial(read_sections, self._storage, self._cluster_id, damage=self._result.damage)
        for file, sections in zip(files, await in_parallel(map(read, files)), strict=True):
            for section in sections:
                where = section.topic_id_partition
                key = log_key(topic_id := KafkaUuid.parse(where.topic_id), where.partition)
                if topic_id in self._ignored or file.id.epoch <= shards.floor_of(key):
                    continue
                self._names.setdefault(topic_id, where.topic)
                self._logs.setdefault(key, Evidence())
                if not section.placeholders:
                    self._note_damage(key, f"its section of WAL file {file.id} is corrupt")
                for batch in iter_batches(section.placeholders):
                    self._spool.add_batch(key, batch, file.created_ms)

    def _apply_hand_overs(self) -> None:
        """Sets the initial bounds of the topics that were converted since the manifest was written.

        A hand-over is the stored record of such a conversion. It has the bounds with which each log
        started in the journal.
        """
        self._result.damage += self._restore.damage
        # The ids of the topics that have a log which the manifest lacks.
        new_topic_ids = set(map(_topic_of, self._logs.keys() - self._manifest_shards.keys()))
        for where, log in latest_logs(self._restore.hand_overs).items():
            if where.topic_id in new_topic_ids:
                self._names.setdefault(where.topic_id, where.topic)
                self._with_start.add(key := log_key(where.topic_id, where.partition))
                self._raise_bounds(key, Bounds(log.leader_epoch, log.start_offset, log.end_offset))

    def _add_segments(self, segments: Iterable[Segment]) -> None:
        """Adds each segment to its log, and raises the log's leader epoch to the segments' highest.

        Segments of topics that have no log in this rebuild are skipped.
        """
        topic_ids = {str(_topic_of(key)) for key in self._logs}
        for (topic, id_text, partition), adjacent in groupby(segments, partition_key):
            if id_text in topic_ids:
                self._names.setdefault(topic_id := KafkaUuid.parse(id_text), topic)
                self._segments.extend(
                    key := log_key(topic_id, partition), of_partition := list(adjacent)
                )
                epoch = max(max(segment.segment_leader_epochs) for segment in of_partition)
                self._raise_bounds(key, Bounds(epoch))

    def _add_lacking_segments(self, lacking: Sequence[PlannedSegment]) -> None:
        """Adds the segments that cannot be read, and raises their logs' bounds past them.

        Their offsets were assigned, so they must not be used again.
        """
        topic_ids = {str(_topic_of(key)) for key in self._logs}
        for segment in lacking:
            where = segment.metadata.segment_id.topic_id_partition
            if where.topic_id in topic_ids:
                self._names.setdefault(topic_id := KafkaUuid.parse(where.topic_id), where.topic)
                self._lacking[key := log_key(topic_id, where.partition)].append(segment)
                epoch = max(segment.metadata.segment_leader_epochs)
                self._raise_bounds(key, Bounds(epoch, released_offset=segment.offsets.stop))

    async def _name_topics(self) -> None:
        """Names the topics that are newer than the manifest, and drops the logs of unwanted ones.

        A missing name is read from the footer of a WAL file of the topic. Several topics can claim
        one name, if it was deleted and created again. Then the topic that was written last wins.
        The new logs of the losers are dropped, as are those of topics whose name cannot be found.
        Restored topics are always kept.
        """
        new_logs = [key for key in self._logs if key not in self._manifest_shards]
        for key in new_logs:
            if _topic_of(key) in self._names:
                continue
            for file in self._files_of(key):
                with suppress(CorruptDataError, RemoteResourceNotFoundError):
                    for where in await self._wal.partitions(file):
                        self._names.setdefault(where.topic_id, where.topic)
                    break  # One readable footer is enough.
        restored = self._restored
        # The claimants are the logs of the topics that have a name and were not restored.
        claimants = [key for key in new_logs if _topic_of(key) in self._names]
        claimants = [key for key in claimants if _topic_of(key) not in restored]
        # An earlier attempt may have restored a later topic of the same name, so known logs
        # compete for the name too.
        contested = set(map(self._name, claimants))
        claimants += [key for key in self._manifest_shards if self._name(key) in contested]
        latest_by_name = {
            self._name(key): _topic_of(key) for key in sorted(claimants, key=self._written_ms)
        }
        kept_topic_ids = restored.union(latest_by_name.values())
        for key in new_logs:
            if _topic_of(key) not in kept_topic_ids:
                if _topic_of(key) not in self._names and any(self._spool.entries(key)):
                    self._note_damage(key, "no WAL file or segment is left to name its topic")
                del self._logs[key]

    def _files_of(self, key: LogKey) -> Collection[WalFileId]:
        placed = (batch_of(entry) for entry in self._spool.entries(key) if entry[0] == Kind.BATCH)
        stored = (next(iter_batches(batch.placeholder)) for batch in self._spool.undecided(key))
        files = {coordinates_of(batch).file for batch in chain(placed, stored)}
        return set(filter(self._files.__contains__, files))

    def _written_ms(self, key: LogKey) -> int:
        copied = (segment.event_timestamp_ms for segment in self._segments.get(key, ()))
        stored = (self._files[file].created_ms for file in self._files_of(key))
        return max(chain(copied, stored), default=0)

    def _sources(self, key: LogKey) -> LogSources:
        return LogSources(
            key=key,
            evidence=self._logs[key],
            segments=self._segments.get(key, []),
            lacking=self._lacking[key],
            spool=self._spool,
            files=self._files,
            trimmed_offset=self._trimmed_offsets.get(key, 0),
            has_start=key in self._with_start,
        )

    async def _read_tiered_state(self, key: LogKey) -> tuple[TieredPart, ProducerState]:
        """Returns a log's tiered part, and the state of its producers at the end of that part.

        This also changes the spool: gaps in the mirror are first filled from the database.

        The tiered part normally ends with the last segment. It ends earlier, at a gap between
        segments, if the journal has records of that gap and can serve everything after it.
        """
        log = self._sources(key)
        if self._database is not None and (gaps := log.gaps()):
            await self._fill(self._database, key, gaps)
        tiered, producers, damage = log.bounded(log.tiered()), ProducerState(), ""
        try:
            producers = await read_producers(self._storage, tiered)
        except (CorruptDataError, RemoteResourceNotFoundError) as error:
            damage = f"its producers are unknown: {error.message}"
        # Stand-ins are new WAL files with batches from segments. A rehearsal cannot write them.
        stand_ins = None if self._restore.read_only else self._stand_ins()
        if ending_at_gap := await take_over(
            self._storage, self._wal, log, tiered, producers, stand_ins=stand_ins
        ):
            return ending_at_gap  # The shorter tiered part, and the producers at its end.
        if damage:
            self._note_damage(key, damage)
        return tiered, producers

    def _stand_ins(self) -> StandIns:
        epoch, is_dry = max(self._decided_epoch, 0), not self._restore.result.version
        return StandIns(self._storage, self._wal, self._files, epoch=epoch, is_dry=is_dry)

    async def _fill(self, database: JournalStore, key: LogKey, gaps: Sequence[range]) -> None:
        """Fills a log's gaps with entries from the journal chunks (runs of entries) in the database.

        The entries of a chunk are trusted, even if the database is an old backup. The exception is
        a chunk that is newer than the mirror. An earlier attempt at the rebuild wrote that chunk,
        and may have chosen offsets itself. Its entries are collected in `attempted`, and are added
        only after a review.
        """
        attempted: list[bytes] = []
        for gap in gaps:
            offset = gap.start
            # The first two entries from just before the gap; normally those on both sides of it.
            neighbours = list(map(batch_of, islice(self._spool.entries(key, offset - 1), 2)))
            while offset < gap.stop and (chunks := await database.chunks({key: offset})):
                for chunk in chunks:
                    entries = entries_within(gap, split_entries(chunk.entries))
                    new = [entry for entry in entries if not self._spool.has_batch(key, entry)]
                    if chunk.last_wal_epoch > self._mirrored_epoch:
                        attempted += (entry for entry in new if fits(batch_of(entry), neighbours))
                    else:
                        self._spool.add_entries(0, ((key, entry) for entry in new))
                offset = chunks[-1].end_offset
        if attempted:
            # These undecided batches belong in a gap, since their producer has a later mirrored
            # batch.
            passed = [
                each for each in self._sources(key).passed() if each.end_offset > gaps[0].start
            ]
            kept, self._logs[key].uncertain_from = review_attempt(
                attempted, passed, self._spool.entries(key)
            )
            self._spool.add_entries(0, ((key, entry) for entry in kept))

    async def _replay(
        self,
        key: LogKey,
        tiered: TieredPart,
        producers: ProducerState,
        writer: GenerationWriter | None,
        verdicts: Mapping[Coordinates, Verdict],
        *,
        lacks_rounds: bool,
    ) -> None:
        """Replays one log, passes it to the writer if there is one, and adds it to the result.

        `verdicts` says whether to append or leave out each undecided batch that later batches have
        overtaken. `lacks_rounds` says that the shard's mirror is damaged.
        """
        sources = self._sources(key)
        log, entries = sources.replay(tiered, producers, verdicts)
        if writer is None:
            deque(entries, maxlen=0)  # The replay runs only as its entries are consumed.
        else:
            await writer.add_entries(key, tiered.released_offset, entries)
            snapshot = log.producers.to_snapshot() if len(log.producers) else b""
            stored = StoredLog(key, log.bounds, log.end_offset, snapshot)
            lost = merged([*log.gaps, *log.unreadable])
            await writer.add_log(stored, self._name(key), log.rewind_offset or 0, lost)
        gaps = without(log.gaps, self._logs[key].accepted)
        for text in (*(f"offsets {offsets_text(gap)} are missing" for gap in gaps), *log.damage):
            self._note_damage(key, text)
        # An appended batch may be a deleted one, whose entry was in a lost round. It looks exactly
        # like an acknowledged batch that was never mirrored, so it is kept, with a warning.
        if lacks_rounds and log.appended and sources.lacks_deleted(tiered):
            self._note_damage(
                key, f"offsets {offsets_text(log.appended)} may have records that were deleted"
            )
        self._result.awaited.update(segment.segment_id.id for segment in tiered.awaited)
        topic_id, partition = split_key(key)
        self._result.partitions.append(
            RebuiltLog(
                topic=self._name(key),
                topic_id=str(topic_id),
                partition=partition,
                start_offset=tiered.start_offset,
                untiered_from=tiered.released_offset,
                reordered_from=log.reordered_from,
                next_offset=log.end_offset,
                left_out=log.left_out + len(log.stale),
                open_transactions=log.open_transactions,
                gaps=merged([*gaps, *log.unreadable]),
                stale_files=list(map(str, dict.fromkeys(log.stale))),
                overtaken=merged(log.overtaken),
                overwriting=merged(log.overwriting),
                unbroken_ms=log.unbroken_ms,
                newest_ms=log.newest_ms,
            )
        )

    def _name(self, key: LogKey) -> str:
        return self._names.get(topic_id := _topic_of(key)) or str(topic_id)

    def _note_damage(self, key: LogKey, damage: str) -> None:
        self._result.damage.append(f"{self._name(key)}-{split_key(key)[1]}: {damage}")


def _key_of(topic_id: str, partition: int) -> LogKey:
    return log_key(KafkaUuid.parse(topic_id), partition)


def _topic_of(key: LogKey) -> KafkaUuid:
    return split_key(key)[0]
