"""A deleted segment keeps its data for the grace period, can be given to another topic meanwhile,
and then leaves without a trace.
"""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace
from types import SimpleNamespace

import builders
import pytest
from aquifer.storage.v1.segment_trash_service_pb2 import ListTrashRequest
from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.cluster_metadata.trash import Disposal
from aquifer_core.errors import RemoteResourceNotFoundError, RemoteStorageUnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_core.segment import IndexType
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.convert import tip_from_pb
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.adapters.keys.file_key_ring import FileKeyRing
from aquifer_storage.app.loops import leftover_sweeping
from aquifer_storage.domain.limits.work_limits import WorkLimits
from aquifer_storage.domain.maintenance.bulk_deleter import BulkDeleter
from aquifer_storage.domain.maintenance.leftover_sweeper import LeftoverSweeper
from aquifer_storage.domain.maintenance.remains import Remains
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.ownership.stored_clusters import StoredClusters
from aquifer_storage.domain.remote_storage import RemoteStorage
from aquifer_storage.domain.trash.entries import TrashEntries
from aquifer_storage.domain.trash.intake import TrashIntake
from aquifer_storage.domain.trash.purge import TrashPurge
from aquifer_storage.domain.trash.restore import Restoration, TrashRestore
from aquifer_storage.servicer.trash import SegmentTrashServicer
from aquifer_storage.settings import CopySettings, StorageSettings
from contract.remote_storage_manager import copied, joined
from fixtures.faults.wrong_clocks import DAY_MS, ShiftedClock
from fixtures.polling import eventually
from fixtures.storage.hooked_object_store import HookedObjectStore
from fixtures.storage.key_rings import new_key_ring

KEYS = ObjectKeys("p/")
SEGMENT = builders.segment()
PARTITION = SEGMENT.metadata.topic_id_partition
KEPT = Disposal(keep_ms=DAY_MS, reason="retention_time", cluster_id="c", grace_ms=DAY_MS)

ERASED = replace(KEPT, keep_ms=0, is_topic_erased=True)


class Store:
    """The parts of a storage service over one directory. Its own clock and the store's can be set apart."""

    def __init__(self, root, ring):
        self.root, self.ring, self.disposal = root, ring, KEPT
        self.files = FilesystemObjectStore(root)
        self.objects = HookedObjectStore(self.files)
        self.clock, self.store_ahead_ms = ShiftedClock(), 0
        self.entries = TrashEntries(self.objects, KEYS)
        self.closing = AsyncExitStack()

    def process(self):
        """With empty caches."""
        made = RemoteStorage(
            HookedObjectStore(self.objects),
            options=StorageOptions(manifest_bundle_max_bytes=100, chunk_size_bytes=4000),
            writer_version="1",
            key_prefix=KEYS.prefix,
            key_ring=self.ring and FileKeyRing(self.ring.path),
            trash=TrashIntake(self.objects, KEYS, self.ask, self.clock, lambda _: None),
        )
        self.closing.push_async_callback(made.close)
        return made

    async def totals(self, topic):
        servicer = SegmentTrashServicer(self.process(), self.entries)
        pages = servicer.ListTrash(ListTrashRequest(topic=topic), None)
        return [each async for page in pages for each in page.entries]

    async def ask(self, _segment_id):
        if isinstance(self.disposal, Exception):
            raise self.disposal
        return self.disposal

    async def store_time_ms(self):
        return await self.files.store_time_ms() + self.store_ahead_ms

    def pass_days(self, days):
        self.clock.shift_ms += days * DAY_MS
        self.store_ahead_ms += days * DAY_MS

    async def purge(self):
        return await TrashPurge(self.objects, self, KEYS, self.clock).erase_due()

    async def sweep(self):
        sweeper = LeftoverSweeper(self.objects, self, KEYS, older_than_s=1)
        return await sweeper.sweep() + await sweeper.sweep()

    async def copied_by(self, owner):
        """Stores a segment whose manifest names an owner, and returns its keys."""
        storage = self.process()
        storage.writer._owner = SimpleNamespace(of_topic=lambda _: asyncio.sleep(0, owner))
        return KEYS.of(await copied(storage, builders.segment(partition=PARTITION)))

    def remains(self, metadata=None):
        purge = TrashPurge(self.objects, self, KEYS, self.clock)
        sweeper = LeftoverSweeper(self.objects, self, KEYS, older_than_s=1, metadata=metadata)
        return Remains(self.objects, KEYS, self.process(), purge, self.ask, sweeper=sweeper)

    async def delete_remains(self):
        await self.remains().delete(PARTITION)

    async def trashed(self, segment=SEGMENT):
        storage = self.process()
        metadata = await copied(storage, segment)
        await storage.delete_log_segment_data(metadata)
        return metadata

    async def restore(self, source=PARTITION, name="back", topic_id=None):
        wanted = Restoration(
            topic=source.topic,
            topic_id=source.topic_id,
            reasons=(),
            target_topic=name,
            target_topic_id=topic_id or KafkaUuid(name.encode().ljust(16, b"x")),
            cluster_id="c",
        )
        deleter = BulkDeleter(self.objects, WorkLimits(), max_requests=4)
        restore = TrashRestore(self.objects, KEYS, deleter, self.clock)
        return [each async for page in restore.restore(wanted) for each in page]

    async def assert_readable(self, stored):
        storage = self.process()
        metadata = replace(stored.metadata, custom_metadata=stored.custom_metadata)
        assert await joined(storage.fetch_log_segment(metadata, 0)) == SEGMENT.log
        assert await storage.fetch_index(metadata, IndexType.PRODUCER_SNAPSHOT) == b"snapshot"
        assert not [
            each async for step in storage.verify_segment(metadata) for each in step.findings
        ]
        assert (await storage.describe_segment(metadata)).metadata == stored.metadata
        [listed] = [each async for each in storage.list_stored_segments()]
        assert (listed.metadata, listed.missing_keys) == (stored.metadata, ())

    async def keys(self):
        return [each.key async for each in self.files.list_objects(KEYS.prefix)]

    def fail_request(self, number):
        """The store fails from this request on, until the returned function is called."""
        first = len(self.objects.operations) + number

        async def before(*_):
            if is_down and len(self.objects.operations) >= first:
                raise RemoteStorageUnavailableError("the store is down")

        is_down, self.objects.before = [True], before
        return is_down.clear


@pytest.fixture(params=["plain", "encrypted"])
async def store(request, tmp_path):
    ring = new_key_ring(tmp_path, "a") if request.param == "encrypted" else None
    made = Store(tmp_path / "store", ring)
    async with made.closing:
        yield made


async def test_a_deleted_segment_is_hidden_and_listed_with_its_reason(store):
    metadata = await store.trashed()
    await store.process().delete_log_segment_data(metadata)

    assert not [each async for each in store.process().list_stored_segments()]
    with pytest.raises(RemoteResourceNotFoundError):
        await store.process().describe_segment(metadata)
    [totals] = await store.totals("")
    assert tip_from_pb(totals.partition) == PARTITION
    assert (totals.reason, totals.segments) == ("retention_time", 1)
    assert totals.offsets == metadata.end_offset - metadata.start_offset + 1
    assert totals.kept_until_ms == totals.last_deleted_ms + DAY_MS
    assert not await store.totals(PARTITION.topic[:-1])


async def test_it_is_erased_only_when_both_clocks_say_so(store):
    await store.trashed()
    kept = await store.keys()

    for store.clock.shift_ms, store.store_ahead_ms in ((0, 0), (2 * DAY_MS, 0), (0, 2 * DAY_MS)):
        assert (await store.purge(), await store.sweep(), await store.keys()) == (0, 0, kept)
    store.clock.shift_ms = 2 * DAY_MS

    assert (await store.purge(), await store.keys()) == (1, [])


async def test_the_trash_adds_at_most_two_requests_to_a_deletion(store):
    async def requests(disposal):
        store.disposal, storage = disposal, store.process()
        metadata = await copied(storage, builders.segment())
        store.objects.operations.clear()
        await storage.delete_log_segment_data(metadata)
        count = len(store.objects.operations)
        store.pass_days(2)
        await store.purge()
        assert await store.keys() == []
        # One listing of a purge serves a thousand segments.
        return count + sum(each != "list_objects" for each, _ in store.objects.operations[count:])

    without_trash = 6  # a look at the log, four deletions, and a look for unfinished uploads
    assert await requests(Disposal()) <= without_trash + 1
    assert await requests(KEPT) <= without_trash + 2


async def test_an_idle_purge_makes_no_request(store):
    await store.trashed()
    purge = TrashPurge(store.objects, store, KEYS, store.clock)
    await purge.erase_due()
    store.objects.operations.clear()

    await purge.erase_due()

    assert store.objects.operations == []


async def test_a_restored_segment_reads_the_old_objects_and_takes_them_with_it(store):
    original = await store.trashed()
    store.objects.operations.clear()

    [restored] = await store.restore()

    assert not [key for _, key in store.objects.operations if key.endswith((".log", ".indexes"))]
    assert restored.metadata == replace(SEGMENT.metadata, segment_id=restored.metadata.segment_id)
    for store.disposal in (KEPT, Disposal()):  # a late repetition of the deletion
        await store.process().delete_log_segment_data(original)
    store.pass_days(3)
    assert (await store.purge(), await store.sweep()) == (0, 0)
    await store.assert_readable(restored)
    await store.process().delete_log_segment_data(restored.metadata)
    assert await store.keys() == []


async def test_a_restored_segment_can_go_through_the_trash_again(store):
    await store.trashed()
    [first] = await store.restore()
    await store.process().delete_log_segment_data(first.metadata)

    [second] = await store.restore(first.metadata.topic_id_partition, "again")

    store.pass_days(3)
    assert (await store.purge(), await store.sweep()) == (0, 0)
    await store.assert_readable(second)
    await store.process().delete_log_segment_data(second.metadata)
    store.pass_days(3)
    assert (await store.purge(), await store.keys()) == (1, [])


@pytest.mark.parametrize("number", range(8))
async def test_an_interrupted_restore_is_completed_by_repeating_it(store, number):
    await store.trashed()
    recover = store.fail_request(number)
    with pytest.raises(RemoteStorageUnavailableError):
        await store.restore()
    recover()

    [restored] = await store.restore()

    store.pass_days(3)
    assert (await store.purge(), await store.sweep()) == (0, 0)
    await store.assert_readable(restored)


@pytest.mark.parametrize(("number", "is_restored"), [(5, False), (6, False), (7, True)])
async def test_a_restore_that_is_never_repeated_keeps_the_data_only_if_it_wrote_its_manifest(
    store, number, is_restored
):
    await store.trashed()
    recover = store.fail_request(number)
    with pytest.raises(RemoteStorageUnavailableError):
        await store.restore()
    recover()
    store.pass_days(3)

    await store.purge()

    listed = [each async for each in store.process().list_stored_segments()]
    if is_restored:
        await store.assert_readable(listed[0])
    else:
        assert await store.keys() == []


@pytest.mark.parametrize("was_restored", [False, True])
@pytest.mark.parametrize("stalled", ["put", "delete"])
async def test_a_deletion_that_stalls_until_after_a_restore_takes_nothing_from_it(
    store, stalled, was_restored
):
    if was_restored:
        await store.trashed()
        metadata = (await store.restore(name="first"))[0].metadata
    else:
        metadata = await copied(store.process(), SEGMENT)
    has_stalled, goes_on = asyncio.Event(), asyncio.Event()

    async def before(operation, _key):
        if operation == stalled and not has_stalled.is_set():
            has_stalled.set()
            await goes_on.wait()

    store.objects.before = before
    late = asyncio.create_task(store.process().delete_log_segment_data(metadata))
    await has_stalled.wait()
    await store.process().delete_log_segment_data(metadata)
    [restored] = await store.restore(metadata.topic_id_partition)
    goes_on.set()
    await late

    refusals = await store.restore(metadata.topic_id_partition, "twice")
    assert all("it was restored as back-" in str(each) for each in refusals)
    store.pass_days(3)
    assert (await store.purge(), await store.sweep()) == (0, 0)
    await store.assert_readable(restored)
    await store.process().delete_log_segment_data(restored.metadata)
    store.pass_days(3)
    assert (await store.purge(), await store.keys()) == (1, [])


async def test_a_manifest_that_returns_does_not_own_the_data_that_it_has_passed_on(store):
    """As in a replica of the bucket that has missed its deletion."""
    await store.trashed()
    [first] = await store.restore()
    manifest = await store.files.get(key := KEYS.of(first.metadata).manifest)
    await store.process().delete_log_segment_data(first.metadata)
    [second] = await store.restore(first.metadata.topic_id_partition, "again")
    await store.files.put(key, manifest)

    store.disposal = Disposal()
    await store.process().delete_log_segment_data(first.metadata)

    await store.assert_readable(second)


async def test_the_grace_period_counts_from_the_deletion_that_succeeded(store):
    storage = store.process()
    metadata = await copied(storage, SEGMENT)
    recover = store.fail_request(2)
    with pytest.raises(RemoteStorageUnavailableError):
        await storage.delete_log_segment_data(metadata)
    recover()
    store.pass_days(2)
    await storage.delete_log_segment_data(metadata)

    assert await store.purge() == 0

    assert KEYS.of(metadata).log in await store.keys()
    store.pass_days(2)
    assert (await store.purge(), await store.keys()) == (1, [])


async def test_emptying_does_not_wait_for_a_restore_that_was_given_up(store):
    await store.trashed()
    recover = store.fail_request(5)
    with pytest.raises(RemoteStorageUnavailableError):
        await store.restore()
    recover()

    purge = TrashPurge(store.objects, store, KEYS, store.clock)

    assert (await purge.erase(store.entries.of_topic()))[0] == 1
    assert await store.keys() == []


async def test_an_interrupted_deletion_loses_nothing_to_the_purge(store):
    storage = store.process()
    metadata = await copied(storage, SEGMENT)
    recover = store.fail_request(2)
    with pytest.raises(RemoteStorageUnavailableError):
        await storage.delete_log_segment_data(metadata)
    recover()
    store.pass_days(3)

    assert await store.purge() == 0

    assert await joined(store.process().fetch_log_segment(metadata, 0)) == SEGMENT.log


@pytest.mark.parametrize("later_offset", [50, 100])
async def test_records_whose_offsets_were_used_again_wait_for_another_restore(store, later_offset):
    async def trashed(offset, epoch):
        built = builders.segment(partition=PARTITION, start_offset=offset, leader_epoch=epoch)
        return (await store.trashed(built)).start_offset, epoch

    def places(results):
        segments = (each.metadata for each in results if not isinstance(each, str))
        return {(each.start_offset, *each.segment_leader_epochs) for each in segments}

    shared = await trashed(0, 3)
    earlier = {await trashed(100, 3), await trashed(5000, 4)}
    later = await trashed(later_offset, 7)

    first = await store.restore()

    assert places(first) == {shared, later}
    assert sum("another name" in each for each in first if isinstance(each, str)) == 2
    assert places(await store.restore(name="earlier")) == earlier


async def test_a_segment_without_its_data_stays_in_the_trash_and_is_named(store):
    metadata = await store.trashed()
    await store.files.delete([KEYS.of(metadata).log])

    [failure] = await store.restore()

    assert f"offsets 100-{metadata.end_offset} of partition" in failure
    assert await store.entries.has(KEYS.of(metadata))


async def test_data_whose_manifest_is_lost_waits_too(store):
    storage = store.process()
    metadata = await copied(storage, SEGMENT)
    await store.files.delete([KEYS.of(metadata).manifest])

    await storage.delete_log_segment_data(metadata)

    assert KEYS.of(metadata).log in await store.keys()
    store.pass_days(3)
    assert (await store.purge(), await store.keys()) == (1, [])


async def test_only_a_cluster_without_a_trash_deletes_while_metadata_is_down(store):
    storage = store.process()
    first, second, third = [await copied(storage, builders.segment()) for _ in range(3)]
    store.disposal = down = RemoteStorageUnavailableError("metadata is down")
    with pytest.raises(RemoteStorageUnavailableError):
        await storage.delete_log_segment_data(first)
    store.disposal = Disposal()
    await storage.delete_log_segment_data(second)
    store.disposal = down

    await storage.delete_log_segment_data(third)

    assert await store.keys() == sorted(KEYS.of(first).all)


@pytest.mark.parametrize("store", ["encrypted"], indirect=True)
async def test_key_rotation_covers_the_trash_and_restored_segments(store):
    await store.trashed()

    async def needed():
        return [(each.key_id, each.kind) async for each in store.process().key_references()]

    assert await needed() == [("a", "trash")]
    store.ring.put("b")
    store.ring.activate("b")
    assert await store.process().trash_keys.rewrap("a") == 1
    assert await needed() == [("b", "trash")]
    [restored] = await store.restore()
    store.ring.put("c")
    store.ring.activate("c")
    await store.process().rewrap_segment(restored.metadata)
    assert await needed() == [("c", "segment")]
    await store.assert_readable(restored)


@pytest.mark.parametrize("left", ["entry", "manifest", "nothing"])
async def test_a_restored_segment_keeps_its_data_in_a_replica_that_lacks_its_mark_and_pin(
    store, left
):
    """`left` is what the replica still has of the deleted segment, besides its data."""
    original = await copied(store.process(), SEGMENT)
    keys = KEYS.of(original)
    outdated = {"manifest": (keys.manifest, await store.files.get(keys.manifest))}
    await store.process().delete_log_segment_data(original)
    [entry] = [store.entries.key_of(each) async for each in store.entries.of_topic()]
    outdated["entry"] = (entry, await store.files.get(entry))
    [restored] = await store.restore()
    await store.files.delete([keys.manifest, store.entries.pin_of(keys)])
    if left in outdated:
        await store.files.put(*outdated[left])
    store.pass_days(3)

    await store.purge()
    await store.sweep()
    store.disposal = replace(KEPT, keep_ms=0)
    await store.process().delete_log_segment_data(original)

    await store.assert_readable(restored)
    await store.process().delete_log_segment_data(restored.metadata)
    assert await store.keys() == []


@pytest.mark.parametrize("name", ["back", "returned"])
async def test_the_service_pins_a_restored_segments_data_before_it_sweeps(store, name):
    """The restored topic's objects sort before or after the data, which a replica of the bucket has
    without its mark and pin.
    """
    keys = KEYS.of(await store.trashed())
    [restored] = await store.restore(name=name)
    await store.files.delete([keys.manifest, store.entries.pin_of(keys)])
    leftover = KEYS.of(builders.segment(partition=builders.topic_id_partition("zz")).metadata).log
    await store.files.put(leftover, b"bytes")
    copying = CopySettings(
        timeout_s=0.0005, sweep_objects_after_s=0.001, sweep_objects_interval_s=0.05
    )
    settings = StorageSettings(key_prefix=KEYS.prefix, copying=copying)
    purge = TrashPurge(store.objects, store, KEYS, store.clock)

    async def is_swept():
        return leftover not in await store.keys()

    async with leftover_sweeping(settings, store.files, WorkLimits(), purge=purge):
        await eventually(is_swept)

    await store.assert_readable(restored)


@pytest.mark.parametrize("has_pin", [False, True])
@pytest.mark.parametrize("name", ["again", "later"])
async def test_the_later_of_two_restores_keeps_the_data_in_a_replica_that_has_both(
    store, name, has_pin
):
    """The replica has missed the deletion of the first manifest, and the second restore's pin."""
    pin = store.entries.pin_of(KEYS.of(await store.trashed()))
    [first] = await store.restore()
    outdated = {key: await store.files.get(key) for key in (KEYS.of(first.metadata).manifest, pin)}
    await store.process().delete_log_segment_data(first.metadata)
    [second] = await store.restore(first.metadata.topic_id_partition, name)
    for key, data in outdated.items():
        await store.files.put(key, data)
    if not has_pin:
        await store.files.delete([pin])

    await store.purge()
    store.disposal = Disposal()
    await store.process().delete_log_segment_data(first.metadata)

    await store.assert_readable(second)
    await store.process().delete_log_segment_data(second.metadata)
    assert await store.keys() == []


@pytest.mark.parametrize("has_manifest", [False, True])
async def test_remains_go_only_with_a_topic_that_is_erased(store, has_manifest):
    keys = await store.copied_by(SegmentOwner(cluster_id="c"))
    if not has_manifest:
        await store.files.delete([keys.manifest])
    stored = await store.keys()

    for store.disposal in (KEPT, replace(KEPT, keep_ms=0), Disposal()):
        await store.delete_remains()
        assert await store.keys() == stored
    store.disposal = ERASED
    await store.delete_remains()

    assert await store.keys() == []


@pytest.mark.parametrize("grace_ms", [0, DAY_MS])
@pytest.mark.parametrize("left", ["all", "data", "manifest"])
async def test_the_remains_of_a_topic_exclude_what_a_restore_takes(store, left, grace_ms):
    """`left` is what a replica of the bucket has in the erased topic's folder."""
    original = await copied(store.process(), SEGMENT)
    keys = KEYS.of(original)
    manifest = await store.files.get(keys.manifest)
    await store.process().delete_log_segment_data(original)
    store.disposal = replace(ERASED, grace_ms=grace_ms)
    await store.delete_remains()
    [restored] = await store.restore()
    if left != "all":
        await store.files.delete([keys.manifest, store.entries.pin_of(keys)])
    if left == "manifest":
        await store.files.put(keys.manifest, manifest)

    await store.delete_remains()

    assert await joined(store.process().fetch_log_segment(restored.metadata, 0)) == SEGMENT.log


@pytest.mark.parametrize(
    "owner", [SegmentOwner(cluster_id="other"), SegmentOwner(cluster_id="c", external=True), None]
)
async def test_a_topic_with_the_id_of_anothers_takes_only_its_own_remains(store, owner):
    """The segment without a manifest may be the other's copy in progress."""
    await store.copied_by(owner)
    await store.files.delete([(await store.copied_by(owner)).manifest])
    theirs = await store.keys()
    await store.copied_by(SegmentOwner(cluster_id="c"))
    store.disposal = ERASED

    await store.delete_remains()

    assert await store.keys() == theirs


async def test_data_without_a_manifest_stays_in_a_store_that_another_cluster_uses(
    store, monkeypatch
):
    await store.files.delete([(await store.copied_by(None)).manifest])
    stored, store.disposal = await store.keys(), ERASED
    monkeypatch.setattr(StoredClusters, "ids", lambda _: asyncio.sleep(0, {"c", "other"}))

    await store.delete_remains()

    assert await store.keys() == stored


async def test_data_in_the_trash_or_of_a_restored_topic_is_not_superseded(store):
    """Neither has a manifest at its own key, and metadata counts both as deleted."""

    async def deleted(_):
        return RemoteLogSegmentState.DELETE_SEGMENT_FINISHED

    metadata = SimpleNamespace(state_of=deleted)
    await store.trashed()
    before = await store.keys()
    await store.remains(metadata).delete_superseded(PARTITION)
    assert await store.keys() == before
    [restored] = await store.restore()
    await store.remains(metadata).delete_superseded(PARTITION)
    await store.assert_readable(restored)
