"""What a read replica serves and reports when segments are lost, or its source is unusable."""

import pytest
from aquifer_broker.read_replica.damage import DamagedPartitions, recorded_losses
from aquifer_broker.read_replica.health import ReadHealth
from aquifer_broker.read_replica.probe import SourceProbe
from aquifer_broker.read_replica.tiered_end import TieredEnds
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.errors import (
    CorruptSegmentError,
    ErrorReason,
    PermissionDeniedError,
    PreconditionError,
    RemoteStorageUnavailableError,
    UnavailableError,
)
from fixtures.manager.fetches import TIP, Reads, request
from fixtures.manager.segments import Segment, batch, snapshot
from fixtures.manager.world import partition


class Source:
    """One partition with segments of ten offsets, and a replica's view of it."""

    def __init__(self):
        self.reads, self.stored, self.now_s = Reads(), [], 0.0
        self.storage = self.reads.storage
        self.damaged = DamagedPartitions(lambda: self.now_s)
        self.ends = TieredEnds(self.reads.metadata, self.storage, self.damaged)
        self.extent = SourceRange(0, 0)
        self.partitions, self.asked, self.manager_error = [TIP], [], None
        probe = SourceProbe(
            broker="broker 1",
            partitions=lambda: self.partitions,
            is_known=lambda _: True,
            ranges=self.ranges,
            check_storage=self.check_storage,
            manager=self,
            metadata=self.reads.metadata,
            storage=self.storage,
        )
        self.health = ReadHealth(probe.run, self.damaged.findings)

    async def add(self, lineage=((0, 0),), *, start=None, producers=None):
        start = self.extent.end_offset if start is None else start
        epoch = lineage[-1][0]
        fields = {"epochs": {epoch: start}, "lineage": lineage, "snapshot": producers or snapshot()}
        batches = [batch(start, 10, epoch=epoch)]
        metadata = await self.reads.put(*batches, **fields)
        self.stored.append((metadata, Segment(tip=TIP, batches=batches, **fields).data()))
        self.extent = SourceRange(0, start + 10, epoch)

    async def lose(self, *numbers):
        for number in numbers:
            await self.storage.delete_log_segment_data(self.stored[number][0])

    async def restore(self, number):
        await self.storage.copy_log_segment_data(*self.stored[number])

    async def end(self):
        end = await self.ends.read(TIP, self.extent)
        return end._replace(lineage=tuple((e.epoch, e.start_offset) for e in end.lineage))

    async def ranges(self, tips):
        self.asked.append(len(tips))
        return [self.extent if tip == TIP else SourceRange(0, 0) for tip in tips]

    async def check_storage(self):
        pass

    async def plan_fetch(self, fetch, deadline_s, *, fresh):
        if self.manager_error:
            raise self.manager_error
        return await self.reads.service.plan(request(fetch.fetch_offset, fresh=fresh), deadline_s)

    async def probed(self):
        await self.health.check()
        await self.health.check()
        return self.health.current()


@pytest.fixture
async def source():
    made = Source()
    for _ in range(4):
        await made.add()
    return made


@pytest.mark.parametrize(
    ("lost", "stable_offset"), [((0,), 40), ((1, 2), 40), ((3,), 30), ((2, 3), 20), ((1, 3), 30)]
)
async def test_a_loss_costs_only_its_offsets(source, lost, stable_offset):
    await source.lose(*lost)
    assert await source.end() == (40, stable_offset, ((0, 0),))


async def test_a_loss_is_named_and_heals_when_the_object_returns(source):
    await source.lose(3)
    await source.end()
    [finding] = source.damaged.findings()
    assert (finding.code, finding.partitions) == ("offsets_unreadable", ((TIP.topic, 0),))
    assert "offset 30 " in finding.cause
    await source.restore(3)
    source.storage.calls.clear()
    assert (await source.end()).stable_offset == 30
    assert (source.storage.calls, source.damaged.due(lambda _: True)) == ([], [])
    source.now_s += 5
    assert source.damaged.due(lambda _: True) == [TIP]
    assert (await source.end()).stable_offset == 40
    assert not list(source.damaged.findings())


@pytest.mark.parametrize(
    ("errors", "stable_offset"),
    [([CorruptSegmentError("epochs")], 40), ([None, CorruptSegmentError("snapshot")], 30)],
)
async def test_one_damaged_index(source, errors, stable_offset):
    source.storage.fail("fetch_index", *errors)
    assert await source.end() == (40, stable_offset, ((0, 0),))
    assert TIP in source.damaged


@pytest.mark.parametrize(("committed", "stable_offset"), [(None, 45), (True, 50), (False, 50)])
async def test_a_transaction_that_reaches_the_loss_needs_a_recorded_outcome(
    source, committed, stable_offset
):
    await source.add(producers=snapshot(45, committed=committed))
    await source.add()
    await source.lose(5)
    assert (await source.end()).stable_offset == stable_offset


async def test_an_outage_is_not_a_loss(source):
    source.storage.fail("fetch_index", RemoteStorageUnavailableError("the store is down"))
    with pytest.raises(RemoteStorageUnavailableError):
        await source.end()
    assert TIP not in source.damaged


async def test_a_partition_that_is_lost_as_a_whole_does_not_look_empty_and_costs_few_reads(source):
    for _ in range(296):
        await source.add()
    await source.lose(*range(300))
    with pytest.raises(UnavailableError, match="cannot be served"):
        await source.end()
    assert source.storage.calls.count("fetch_index") < 50
    assert len(list(source.damaged.findings())) == 1


async def test_an_accepted_loss_of_the_newest_segment_is_no_finding(source):
    await source.reads.delete(source.stored[3][0])
    source.extent = source.extent._replace(gaps=(Gap(0, 30, 40, accepted=True),))
    for source.now_s in (0, 5):
        assert await source.end() == (40, 30, ((0, 0),))
        assert not list(source.damaged.findings())


@pytest.mark.parametrize(
    ("gap", "named"),
    [
        (Gap(0, 20, 30, accepted=False), [20]),
        (Gap(0, 10, 20, accepted=False), [15]),
        (Gap(0, 20, 30, accepted=True), []),
        (Gap(0, 5, 15, accepted=False), []),
        (Gap(0, 40, 50, accepted=False), []),
    ],
)
def test_a_recorded_loss_is_named_while_it_stops_consumers(gap, named):
    found = recorded_losses(TIP, SourceRange(15, 40, gaps=(gap,)))
    assert [int(finding.cause.split()[1]) for finding in found] == named


async def test_the_lineage_comes_from_metadata(source):
    await source.add([(0, 0), (2, 40)])
    await source.add([(0, 0), (2, 40), (5, 50)])
    await source.lose(4, 5)
    assert await source.end() == (60, 40, ((0, 0), (2, 40), (5, 50)))


async def test_given_up_records_are_not_guessed_into_the_lineage(source):
    await source.add([(0, 0), (1, 30)], start=30)
    await source.add([(0, 0), (2, 40)])
    await source.add([(0, 0), (2, 40)])
    await source.lose(6)
    assert await source.end() == (60, 50, ((0, 0), (2, 40)))
    await source.lose(5)
    source.now_s += 5
    with pytest.raises(UnavailableError, match="cannot be served"):
        await source.end()


async def test_the_probe_tells_a_lost_segment_from_another_bucket(source):
    assert await source.probed() == []
    await source.lose(3)
    assert [finding.code for finding in await source.probed()] == ["offsets_unreadable"]
    await source.lose(0, 1, 2)
    [finding] = await source.probed()
    assert (finding.code, "bucket" in finding.remedy) == ("source_unavailable", True)
    await source.restore(3)
    assert await source.probed() == []


@pytest.mark.parametrize(
    ("error", "remedy"),
    [
        (PermissionDeniedError("no"), "role replica"),
        (PreconditionError("no", reason=ErrorReason.ENCRYPTION_KEY_UNAVAILABLE), "that key"),
        (UnavailableError("no", reason=ErrorReason.PEER_UNAVAILABLE), "correct remote.log.storage"),
        (RemoteStorageUnavailableError("no"), "`aquifer status` at the source"),
    ],
)
async def test_the_probe_gives_the_remedy(source, error, remedy):
    source.storage.fail("fetch_records", *[error] * 6)
    [finding] = await source.probed()
    assert (finding.code, finding.is_error) == ("source_unavailable", True)
    assert remedy in finding.remedy


async def test_the_probe_fails_while_the_source_cannot_describe_its_records(source):
    source.partitions = [TIP, *[partition("empty", number) for number in range(2000)]]
    source.extent = source.extent._replace(is_known=False)
    [finding] = await source.probed()
    assert (finding.code, "no leader has reported" in finding.cause) == ("source_unavailable", True)
    source.extent = source.extent._replace(is_known=True)
    assert await source.probed() == []
    source.extent = SourceRange(0, 0, is_known=False)
    assert await source.probed() == []


async def test_one_failure_of_the_manager_is_not_reported_but_two_are(source):
    source.manager_error = UnavailableError("refused", reason=ErrorReason.PEER_UNAVAILABLE)
    await source.health.check()
    assert source.health.current() == []
    await source.health.check()
    assert "aquifer.manager.endpoints" in source.health.current()[0].remedy


async def test_the_probe_finds_records_among_many_partitions_at_a_constant_cost(source):
    source.partitions = [*[partition("empty", number) for number in range(2000)], TIP]
    for _ in range(10):
        await source.health.check()
    assert max(source.asked) <= 503
    assert source.storage.calls.count("fetch_records") == 6
