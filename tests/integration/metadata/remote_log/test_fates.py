"""A deletion's fate is recorded when it happens, and neither a setting nor a rebuild changes it."""

import asyncio

import builders
import pytest
from aquifer_core.errors import CorruptDataError, UnavailableError
from aquifer_core.state import RemoteLogSegmentState
from aquifer_metadata.adapters.postgres.cluster import change_log, tiering_switch
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.new_partitions import TopicDefaults
from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.recovery.copied_fates import SqlKeptStartCopies
from aquifer_metadata.adapters.postgres.recovery.state import RecoveryState, save_state
from aquifer_metadata.adapters.postgres.remote_log.fates import Fates, key_of
from aquifer_metadata.adapters.postgres.remote_log.kafka_clusters import SqlKafkaClusters
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from aquifer_metadata.adapters.postgres.trash.kept_starts import SqlKeptStarts
from aquifer_metadata.adapters.postgres.trash.store import SqlTrashStore
from aquifer_metadata.domain.audit import DeclaredStart
from aquifer_metadata.domain.kafka_clusters import LedPartition
from aquifer_metadata.domain.recovery.ports import TrashedEnd
from aquifer_metadata.domain.trash import TrashPolicy
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.domain.kept_start_copies import KeptStartCopies
from contract.remote_log_metadata.steps import (
    DELETING,
    DELETION_STARTED,
    FINISHED,
    FORGOTTEN,
    MARKED,
    STARTED,
    brought_to,
    move,
    move_deletion,
    tip,
)
from fixtures.faults.wrong_clocks import ShiftedClock
from sqlalchemy import text

HOUR = 3_600_000
DAY = 24 * HOUR
GONE = RemoteLogSegmentState.DELETE_SEGMENT_FINISHED


class Service:
    """The parts of a metadata service with one grace period, working on one partition."""

    def __init__(self, database, signal, where, grace_ms, *, records=True):
        policy, clock = TrashPolicy(grace_ms=grace_ms), ShiftedClock()
        self.database = database
        self.where, self.fates = where, Fates(database, policy, clock)
        given = {"clock": clock, "trace_id": str}
        self.log = PostgresRemoteLogMetadataManager(
            database, signal, on_log_start=self.fates.log_start_moved if records else None, **given
        )
        self.trash = SqlTrashStore(database, signal, policy, defaults=TopicDefaults(), **given)
        self.starts = SqlKeptStarts(database, policy, clock)
        self.kafka = SqlKafkaClusters(database, self.fates)
        self.copies = SqlKeptStartCopies(database, self.fates)

    async def tier(self, first, last):
        segment = builders.remote_segment(self.where, first, last)
        return (await brought_to(self.log, segment, FINISHED)).segment_id

    async def delete(self, offset):
        await self.log.update_earliest_log_offset(self.where, offset, 100)

    async def declare(self, offset, *, is_untiered=False):
        where = self.where
        start = DeclaredStart(where.topic_id, where.partition, offset, is_untiered)
        await self.fates.declare([start])

    async def report(self, offset, epoch=1):
        where = self.where
        await self.kafka.claim("c", [where.topic_id])
        led = LedPartition(where.topic_id, where.partition, where.topic, epoch, offset, ())
        await self.kafka.report("c", 1, [where.topic_id], b"", [led])

    async def begin_without_segments(self):
        """Gives the partition a name, as the row of its topic would."""
        where, row = self.where, "INSERT INTO kept_start VALUES (:id, :partition, 0, '[]', :topic)"
        values = {"id": to_uuid(where.topic_id), "partition": where.partition, "topic": where.topic}
        await self.database.execute(text(row), values)

    async def find_on_disks(self, offset):
        starts = {key_of(self.where): offset}
        await self.database.write(lambda each: self.fates.found_on_disks(each, starts))

    async def listed(self):
        [[records]] = [page async for page in self.starts.kept_records(self.where.topic)]
        return records

    async def deleted(self):
        records = await self.listed()
        return records.kept_start_offset, records.log_start_offset

    async def kept_hours(self, segment_id):
        [disposal] = await self.trash.disposals([segment_id])
        return round(disposal.keep_ms / HOUR)


@pytest.fixture
async def service(metadata_database):
    where = tip()
    await change_log.initialize_cluster(metadata_database)
    async with ChangeSignal(metadata_database) as signal:
        yield lambda grace_ms, **more: Service(metadata_database, signal, where, grace_ms, **more)


@pytest.fixture
def age(metadata_database):
    """Moves the recorded deletions into the past."""

    async def by(ms):
        times = ", ".join(f"(e ->> {place})::bigint - {ms}" for place in (2, 3, 4))
        steps = f"SELECT jsonb_agg(jsonb_build_array(e -> 0, e -> 1, {times})) FROM jsonb_array_elements(steps) e"
        for statement in (
            f"UPDATE kept_start SET steps = coalesce(({steps}), '[]')",
            f"UPDATE remote_log_segment_event SET timestamp_ms = timestamp_ms - {ms}",
        ):
            await metadata_database.execute(text(statement))

    return by


@pytest.mark.parametrize("way", ["delete", "declare", "report"])
@pytest.mark.wide
async def test_a_final_deletion_stays_final(service, way):
    await service(0).tier(0, 99)
    await getattr(service(0), way)(60)
    assert await service(DAY).deleted() == (60, 60)

    await service(DAY).delete(70)

    assert await service(DAY).deleted() == (60, 70)


@pytest.mark.parametrize("way", ["delete", "report"])
@pytest.mark.wide
async def test_a_grace_period_ends_when_it_was_promised_to(service, age, way):
    first, second = await service(DAY).tier(0, 9), await service(DAY).tier(10, 99)
    await getattr(service(DAY), way)(20)
    await age(4 * HOUR)

    for later in (service(0), service(7 * DAY)):
        assert await later.deleted() == (0, 20)
        assert await later.kept_hours(first) == 20
    assert await service(0).kept_hours(second) == 20
    assert await service(7 * DAY).kept_hours(second) == 7 * 24
    await age(20 * HOUR)
    assert await service(7 * DAY).deleted() == (20, 20)
    assert await service(7 * DAY).kept_hours(first) == 0


@pytest.mark.wide
async def test_a_declared_deletion_that_failed_takes_nothing_from_a_later_one(service, age):
    now = service(DAY)
    segment = await now.tier(0, 9)
    await now.declare(60)
    await age(2 * DAY)
    assert await now.starts.kept_start(now.where, 0) == 0
    assert await now.kept_hours(segment) == 24

    await now.declare(60)
    await now.delete(60)

    assert await now.deleted() == (0, 60)
    assert await now.kept_hours(segment) == 24


@pytest.mark.wide
async def test_a_declared_deletion_that_failed_hides_nothing_once_tiering_ends(
    service, age, metadata_database
):
    now = service(DAY)
    await now.tier(0, 99)
    await now.delete(10)
    await now.declare(60)
    await age(2 * DAY)
    assert await now.deleted() == (60, 60)

    await metadata_database.write(
        lambda connection: now.fates.tiering_ends(connection, to_uuid(now.where.topic_id), "t", {})
    )

    assert await now.deleted() == (10, 10)


@pytest.mark.wide
async def test_records_that_kafka_serves_again_are_not_deleted(service):
    now = service(DAY)
    await now.report(60)
    await now.starts.raise_to({now.where: 100})
    assert await now.deleted() == (60, 60)

    await now.report(50, epoch=2)

    assert await now.deleted() == (50, 50)


@pytest.mark.parametrize(
    ("state", "kept_start"),
    [("new", 60), ("tiered", 0), ("overtaken", 40), ("reported", 0), ("outdated", 0), ("empty", 0)],
)
@pytest.mark.wide
async def test_what_kafka_deleted_before_its_first_tiering_is_final(
    service, metadata_database, state, kept_start
):
    now, admission = service(DAY), "refused" if state == "empty" else "admitted"
    await metadata_database.execute(text(f"UPDATE cluster SET admission = '{admission}'"))
    if state == "tiered":
        await now.tier(0, 99)
    if state == "reported":
        await now.report(0)
    if state in ("overtaken", "reported"):
        await now.kafka.claim("c", [now.where.topic_id])
        segment = await brought_to(now.log, builders.remote_segment(now.where, 0, 99), FINISHED)
        await now.fates.copy_begins_below(segment, 40)
    if state == "outdated":
        await metadata_database.write(lambda each: save_state(each, RecoveryState(outdated=True)))

    await now.report(60)
    await now.report(70)

    assert await now.deleted() == (kept_start, 70)


@pytest.mark.parametrize(("was_off", "final"), [(True, [(50, 60)]), (False, [])])
@pytest.mark.wide
async def test_what_kafka_deleted_while_its_tiering_was_off_is_final(
    service, metadata_database, was_off, final
):
    now = service(DAY)
    await metadata_database.execute(text("UPDATE cluster SET admission = 'admitted'"))
    await now.report(0)
    await brought_to(now.log, builders.remote_segment(now.where, 0, 49), GONE)
    if was_off:
        await now.kafka.report("c", 1, [], b"")

    await now.report(60)

    assert await now.deleted() == (0, 60)
    assert [(each.start_offset, each.end_offset) for each in (await now.listed()).final] == final


@pytest.mark.parametrize(
    ("way", "is_erased"),
    [
        ("declare", True),
        *(
            pytest.param(*e, marks=pytest.mark.wide)
            for e in [("declare", False), ("report", True), ("report", False)]
        ),
    ],
)
async def test_a_deletion_while_tiering_is_off_is_final_below_the_earlier_segments_too(
    service, metadata_database, age, way, is_erased
):
    """Unless those are still in the trash. Then the records stay for as long as they do."""
    now = service(DAY)
    await metadata_database.execute(text("UPDATE cluster SET admission = 'admitted'"))
    await now.report(0)
    await brought_to(now.log, builders.remote_segment(now.where, 0, 99), GONE)
    await now.kafka.report("c", 1, [], b"")
    if way == "declare":
        await move_deletion(now.log, now.where, MARKED)
    await age(20 * HOUR)
    if is_erased:
        erasure = (
            f"SELECT topic_id, '', topic, '', false, {DATABASE_NOW_MS} FROM remote_log_partition"
        )
        await metadata_database.execute(text(f"INSERT INTO trash_request {erasure}"))

    await getattr(now, way)(60)

    assert (await now.listed()).kept_start_offset == (60 if is_erased else 0)
    await age(4 * HOUR)
    assert await now.deleted() == (60, 60)


@pytest.mark.parametrize("states", [[MARKED], [MARKED, DELETION_STARTED, FORGOTTEN]])
@pytest.mark.wide
async def test_a_deletion_while_tiering_is_off_spares_exactly_the_segments_in_the_trash(
    service, age, states
):
    """A finished deletion of the partition removes its last tiered offsets. A failed copy is not in the trash."""
    now = service(DAY)
    tiered = await brought_to(now.log, builders.remote_segment(now.where, 0, 49), FINISHED)
    failed = await brought_to(now.log, builders.remote_segment(now.where, 50, 69), STARTED)
    await now.delete(10)
    for segment in (tiered, failed):
        await move(now.log, segment, DELETING, GONE)
    await move_deletion(now.log, now.where, *states)
    await age(20 * HOUR)

    await now.declare(80)

    listed = await now.listed()
    assert listed.kept_start_offset == 0
    assert [(each.start_offset, each.end_offset) for each in listed.final] == [(50, 80)]
    await age(4 * HOUR)
    assert await now.deleted() == (80, 80)


@pytest.mark.wide
@pytest.mark.parametrize(("first_ms", "later_ms", "kept_start"), [(DAY, 0, 0), (0, DAY, 80)])
async def test_segments_keep_the_grace_period_of_the_time_when_tiering_ended(
    service, metadata_database, first_ms, later_ms, kept_start
):
    first = service(first_ms)
    await first.tier(0, 49)
    await metadata_database.write(
        lambda connection: first.fates.tiering_ends(
            connection, to_uuid(first.where.topic_id), "t", {}
        )
    )
    await move_deletion(first.log, first.where, MARKED)

    later = service(later_ms)
    await later.declare(80)

    assert (await later.listed()).kept_start_offset == kept_start


@pytest.mark.parametrize("way", ["declare", "report", "find_on_disks"])
@pytest.mark.parametrize(("end_offset", "final"), [(50, [(50, 60)]), (100, [])])
async def test_after_a_rebuild_an_untiered_deletion_spares_exactly_the_segments_in_the_trash(
    service, age, way, end_offset, final
):
    """They keep their own grace period, although the cluster has none by now."""
    now = service(0)
    await now.database.execute(text("UPDATE cluster SET admission = 'admitted'"))
    if way != "report":
        await now.begin_without_segments()
    deleted_ms = await now.database.scalar(text(f"SELECT {DATABASE_NOW_MS}")) - 20 * HOUR
    end = TrashedEnd(partition=now.where, end_offset=end_offset, deleted_ms=deleted_ms, keep_ms=DAY)
    await now.copies.record_trashed_ends([end])

    await getattr(now, way)(60)

    await now.delete(60)
    listed = await now.listed()
    assert listed.kept_start_offset == 0
    assert [(each.start_offset, each.end_offset) for each in listed.final] == final
    await age(4 * HOUR)
    assert await now.deleted() == (60, 60)


@pytest.mark.parametrize(("is_tiered", "kept_start"), [(False, 60), (True, 0)])
async def test_a_rebuild_makes_a_deletion_that_only_the_disks_show_final_unless_it_was_tiered(
    service, is_tiered, kept_start
):
    now = service(DAY)
    await (now.tier(0, 99) if is_tiered else now.begin_without_segments())

    await now.find_on_disks(60)

    await now.delete(60)
    assert await now.deleted() == (kept_start, 60)


async def test_an_untiered_deletion_is_final_although_it_is_declared_after_tiering_began(service):
    """The leader reports none, the same or a higher start first.

    Its first segment has left the log by then in the last case.
    """
    for reported in (None, 60, 80):
        now = service(DAY)
        now.where = builders.topic_id_partition(topic=f"reported-{reported}")
        first = await brought_to(now.log, builders.remote_segment(now.where, 0, 69), FINISHED)
        await now.tier(70, 99)
        if reported:
            await now.delete(reported)
        if reported == 80:
            await move(now.log, first, DELETING, GONE)

        for _ in range(2):
            await now.declare(60, is_untiered=True)

        await now.delete(80)
        assert await now.deleted() == (60, 80), reported


@pytest.mark.wide
async def test_a_late_declaration_of_a_deletion_that_failed_takes_no_later_grace_period(service):
    now = service(DAY)
    await now.tier(0, 99)
    await now.delete(30)

    await now.declare(60, is_untiered=True)

    assert await now.deleted() == (0, 30)
    await now.declare(50)
    await now.delete(50)
    assert await now.deleted() == (0, 50)
    assert not (await now.listed()).final


@pytest.mark.wide
async def test_a_late_untiered_declaration_spares_the_earlier_segments_in_the_trash(service, age):
    now = service(DAY)
    await brought_to(now.log, builders.remote_segment(now.where, 0, 49), GONE)
    await move_deletion(now.log, now.where, MARKED, DELETION_STARTED, FORGOTTEN)
    await age(20 * HOUR)
    topic_id = to_uuid(now.where.topic_id)
    await now.database.write(
        lambda each: tiering_switch.reopen(each, topic_id, now_ms=0, trace_id="")
    )
    await now.delete(80)

    await now.declare(60, is_untiered=True)

    listed = await now.listed()
    assert listed.kept_start_offset == 0
    assert [(each.start_offset, each.end_offset) for each in listed.final] == [(50, 60)]
    await age(4 * HOUR)
    assert await now.deleted() == (60, 80)


@pytest.mark.wide
async def test_an_erasure_is_listed_after_the_partition_is_deleted(service):
    now = service(DAY)
    await now.tier(0, 99)
    await now.delete(60)
    await now.starts.raise_to({now.where: 60})

    await move_deletion(now.log, now.where, MARKED)

    assert await now.deleted() == (60, 60)


@pytest.mark.parametrize(("ago_ms", "kept_start"), [(HOUR, 0), (2 * DAY, 60)])
@pytest.mark.wide
async def test_a_deletion_without_a_row_is_dated_by_the_history(service, age, ago_ms, kept_start):
    await service(0, records=False).delete(60)
    await age(ago_ms)

    await service(DAY).fates.record_missed()

    assert await service(0).deleted() == (kept_start, 60)


async def _allowed():
    pass


async def test_fates_return_from_the_bucket(service, metadata_database, tmp_path):
    now, objects = service(DAY), FilesystemObjectStore(tmp_path)
    replicas = [KeptStartCopies(objects, "", _allowed, now.copies.export) for _ in range(2)]
    for offset in range(10, 70, 10):
        await now.report(offset)
        await now.starts.raise_to({now.where: offset - 5})
        await replicas[offset > 10].save()
    await now.starts.raise_to({now.where: 57})
    await asyncio.gather(*(each.save() for each in replicas))
    before = await now.listed()
    await objects.put("_aquifer/kept-starts/other/00000000000000000001.json.gz", b"damaged")
    await metadata_database.execute(text("TRUNCATE kept_start, kafka_partition"))

    pages = [page async for _, page in replicas[0].pages()]
    await now.copies.restore(pages[-1], is_own=False, trashed=())
    assert not [page async for page in now.starts.kept_records(now.where.topic)]
    for page in pages:
        await service(0).copies.restore(page, is_own=False, trashed=[now.where.topic_id])

    assert len(pages) == 4  # the first copy, and the three newest
    assert await now.deleted() == (57, 60)
    assert (await service(0).listed()).kept_until_ms == before.kept_until_ms
    await objects.close()


@pytest.mark.wide
async def test_an_outdated_database_exports_nothing(service, metadata_database):
    await metadata_database.write(lambda each: save_state(each, RecoveryState(outdated=True)))

    with pytest.raises(UnavailableError):
        await anext(service(DAY).copies.export())
    with pytest.raises(CorruptDataError):
        await service(DAY).copies.restore(b"[{}]", is_own=True, trashed=())
