"""Which WAL files and mirror objects `EpochCollector` deletes, and in which order (rule J6)."""

from collections import defaultdict
from itertools import count

import pytest
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.errors import UnavailableError
from aquifer_core.journal.logs import wal_namespace
from aquifer_core.journal.store import EpochUse, MirrorObject
from aquifer_manager.domain import wal_epochs
from aquifer_manager.domain.wal_epochs import EpochCollector
from fixtures.broker.logs import ManualClock


class Folder:
    """The WAL files of a namespace, or a mirror. Requests fail after `deletions_left`, and `locked` objects stay."""

    def __init__(self):
        self.stored = {}
        self.listings = 0
        self.deletions_left = float("inf")
        self.locked = set()
        self.asked = []

    async def objects(self):
        self.listings += 1
        return list(self.stored.values())

    async def stream(self):
        for file in await self.objects():
            yield file

    async def delete_each(self, names):
        if not self.deletions_left:
            raise UnavailableError("the store is unreachable")
        self.deletions_left -= 1
        self.asked.append(names)
        for each in set(names) - self.locked:
            self.stored.pop(each, None)
        return dict.fromkeys(self.locked.intersection(names), "it is locked")


class World:
    def __init__(self, scan_interval_s=600):
        folders = defaultdict(Folder)
        self.files, self.mirror = folders[wal_namespace("c")], folders["c"]
        self.folders, self.clock = folders, ManualClock()
        self.collector = EpochCollector(
            self._read_use,
            folders.__getitem__,
            folders.__getitem__,
            clock=self.clock,
            scan_interval_s=scan_interval_s,
        )
        self._use, self._sequences = None, count()

    def upload(self, *epochs):
        """A file and a mirror object in each."""
        for epoch in epochs:
            file = WalFileId(epoch, 1, 1, next(self._sequences))
            self.files.stored[file] = WalFile(
                id=file, size_bytes=10, created_ms=self.clock.now_ms()
            )
            name = MirrorObject(epoch, 0, 2, file.sequence)
            self.mirror.stored[name] = name

    async def collect(self, use):
        """Returns the epochs that are left."""
        self._use = use
        await self.collector.collect()
        left = {each.epoch for each in self.files.stored}
        if not self.files.locked and not self.mirror.locked:
            assert {each.wal_epoch for each in self.mirror.stored} == left
        return left

    async def _read_use(self):
        if isinstance(self._use, Exception):
            raise self._use
        return self._use


def use(floor, *used, cluster_id="c"):
    return EpochUse(cluster_id=cluster_id, floor=floor, used=frozenset(used))


@pytest.fixture
def world():
    return World()


async def test_an_epoch_stays_while_it_is_above_the_floor_or_within_a_chunk(world):
    world.upload(1, 2, 3, 4, 5, 6)
    assert await world.collect(use(5, (2, 4))) == {2, 3, 4, 6}
    assert await world.collect(use(5, (4, 6))) == {4, 6}
    assert await world.collect(use(6)) == set()
    assert world.files.listings == 1


async def test_a_large_listing_is_counted_whole_and_keeps_the_files_that_go_first(
    world, monkeypatch
):
    monkeypatch.setattr(wal_epochs, "_MAX_KNOWN_FILES", 8)
    world.upload(*range(30, 0, -1))
    assert await world.collect(use(30, (1, 24), (26, 30))) == set(range(1, 31)) - {25}
    assert (world.collector.files, world.collector.size_bytes) == (29, 290)
    assert len(world.collector._listing.files) <= 8
    assert min(await world.collect(use(30, (5, 30)))) == 5
    for _ in range(5):
        await world.clock.sleep(60)
        world._use = use(30)
        await world.collector.collect()
    assert (world.files.stored, world.collector.files) == ({}, 0)


async def test_a_late_file_goes_with_the_next_listing(world):
    world.upload(1)
    await world.collect(use(1))
    world.upload(1, 2)
    assert await world.collect(use(1)) == {1, 2}
    await world.clock.sleep(60)
    assert await world.collect(use(1)) == {2}


async def test_an_earlier_permission_deletes_nothing_while_the_use_is_unknown_or_has_grown(world):
    world.upload(1)
    world.mirror.deletions_left = 0
    with pytest.raises(UnavailableError, match="store"):
        await world.collect(use(1))
    world.mirror.deletions_left = float("inf")

    with pytest.raises(UnavailableError, match="database"):
        await world.collect(UnavailableError("the database is unreachable"))
    for now in (None, use(0), use(1, (0, 1))):
        assert await world.collect(now) == {1}
    assert await world.collect(use(1)) == set()


@pytest.mark.parametrize(("deletions", "left"), [(0, 601), (1, 351), (2, 101)])
async def test_a_failed_deletion_leaves_no_entry_without_its_file_and_is_continued(
    world, deletions, left
):
    world.upload(*[1] * 600, 2)
    world.files.deletions_left = deletions
    with pytest.raises(UnavailableError):
        await world.collect(use(2))
    assert not world.mirror.stored
    assert world.collector.files == len(world.files.stored) == left

    world.files.deletions_left = float("inf")
    assert await world.collect(use(2)) == set()
    assert (world.collector.deleted_files, world.files.listings) == (601, 1)


async def test_an_undeletable_object_keeps_no_other_and_is_reported_while_it_stays(world):
    world.upload(1, 1, 2)
    world.files.locked, world.mirror.locked = {min(world.files.stored)}, {min(world.mirror.stored)}
    trackers = (world.collector.deletions, world.collector.mirror_deletions)
    await world.collect(use(2))
    for folder, tracker in zip((world.files, world.mirror), trackers, strict=True):
        assert folder.stored.keys() == folder.locked
        assert (tracker.undeletable, tracker.findings()) == (1, [])
    for _ in range(3):
        await world.collect(use(2))
    for tracker in trackers:
        (finding,) = tracker.findings()
        assert finding.code == "wal_files_undeletable"
        assert "it is locked" in finding.cause

    world.files.locked, world.mirror.locked = set(), set()
    assert await world.collect(use(2)) == set()
    assert [(each.undeletable, each.findings()) for each in trackers] == [(0, [])] * 2


async def test_many_locked_files_cost_one_request_a_pass_and_are_tried_in_turn(world):
    world.upload(*[1] * 1000)
    world.files.locked = set(world.files.stored)
    await world.collect(use(1))
    world.files.asked.clear()
    for _ in range(4):
        await world.collect(use(1))
    assert sorted(each for batch in world.files.asked for each in batch) == sorted(
        world.files.locked
    )

    world.files.locked = set()
    assert await world.collect(use(1)) == set()


async def test_the_use_of_another_cluster_is_not_applied_to_the_last_listing(world):
    world.upload(1)
    await world.collect(use(0))
    assert await world.collect(use(9, cluster_id="other")) == {1}
    assert world.collector.deleted_files == 0
    assert world.folders[wal_namespace("other")].listings == 1


@pytest.mark.parametrize(
    ("floor", "scan_interval_s", "pause_s"),
    [(1, 600, 4), (0, 600, 60), (0, 2, 2)],
    ids=["by size", "unchanged use", "interval"],
)
async def test_listings_are_spaced(floor, scan_interval_s, pause_s):
    world = World(scan_interval_s)
    world.upload(*[9] * 200)
    await world.collect(use(0))
    for waited_s, listings in ((pause_s - 1, 1), (1, 2)):
        await world.clock.sleep(waited_s)
        await world.collect(use(floor))
        assert world.files.listings == listings


async def test_the_figures_cover_what_is_left(world):
    collector = world.collector
    for epoch in (1, 2, 3):
        world.upload(epoch)
        await world.clock.sleep(1)
    await world.collect(use(1))
    assert (collector.files, collector.size_bytes, collector.oldest_age_ms) == (2, 20, 2000)
    await world.collect(use(3))
    assert (collector.files, collector.size_bytes, collector.oldest_age_ms) == (0, 0, 0)


async def test_one_pass_deletes_more_files_than_a_listing_holds(world, monkeypatch):
    monkeypatch.setattr(wal_epochs, "_MAX_KNOWN_FILES", 8)
    world.upload(*[epoch for epoch in range(1, 41) for _ in range(3)])
    assert await world.collect(use(38, (7, 7))) == {7, 39, 40}
    assert (world.files.listings, world.collector.files) == (1, 9)


@pytest.mark.parametrize("later", [None, use(0), use(40, (1, 40)), use(40, cluster_id="other")])
async def test_a_long_listing_deletes_only_with_a_fresh_permission(world, monkeypatch, later):
    monkeypatch.setattr(wal_epochs, "_MAX_KNOWN_FILES", 8)
    world.upload(*range(1, 41))
    stream = world.files.stream

    def stream_after_the_change():
        world._use = later
        return stream()

    monkeypatch.setattr(world.files, "stream", stream_after_the_change)
    assert await world.collect(use(40)) == set(range(1, 41))
