"""A broker's markers for a transaction in several shards, whose mirrors must show its outcome for
all logs or for none.
"""

import asyncio
from dataclasses import replace

import pytest
from aquifer_broker.transactions import coordinated_markers
from aquifer_broker.transactions.coordinated_markers import CoordinatedMarkers, Journal, ShardLog
from aquifer_broker.transactions.marker_messages import MarkerRequest
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.cluster_metadata.transactions import ProducerIdentity
from aquifer_core.journal.entries import Kind, Notice
from aquifer_core.journal.rounds import decode_rounds
from aquifer_core.journal.store import LEASE_S
from fixtures.coordinator.commits import KEYS, commit_of
from fixtures.coordinator.journals import MemoryShards
from fixtures.coordinator.world import in_world
from kio.schema.errors import ErrorCode

OK, LATER = ErrorCode.none, ErrorCode.coordinator_not_available


async def start(world, shards):
    """Each shard has its own owner, and one batch that is not mirrored."""
    world.journal = MemoryShards(shards)
    for _ in range(shards):
        await world.start()
    await asyncio.sleep(12)
    world.cut.add("put")
    for shard in range(shards):
        await write(world, shard)


def owner_of(world, shard):
    return world.processes[world.journal.parts[shard].info.address]


async def write(world, shard):
    [result] = await owner_of(world, shard).commit(commit_of(KEYS[shard]), shard=shard)
    return result.base_offset


async def end(world, *shards, commit=True, marked=()):
    async def mirror_logs(shard, keys):
        served = await owner_of(world, shard).shard(shard)
        return await served.sync(keys, mirrored=True, paced=True)

    async def end_transaction(shard, *request):
        return await (await owner_of(world, shard).shard(shard)).end_transaction(*request)

    markers = CoordinatedMarkers(None, lambda: Journal(world.journal, mirror_logs, end_transaction))
    request = MarkerRequest(
        producer=ProducerIdentity(7, 0),
        commit=commit,
        coordinator_epoch=0,
        batch_epoch=0,
        partitions={},
    )
    logs = [ShardLog(shard, KEYS[shard]) for shard in range(len(world.journal.parts))]
    results = await markers.end(
        request, {shard: logs[shard] for shard in shards}, [logs[shard] for shard in marked]
    )
    return [results[shard].code for shard in shards]


def ends_in(world, shard):
    """The notices and markers of each round that has any, as the log's number and the kind."""
    rounds = (
        [(KEYS.index(key), x[0]) for key, x in each.entries() if x[0] in (Kind.MARKER, Kind.NOTICE)]
        for each in world.journal.parts[shard].history
    )
    return list(filter(None, rounds))


@in_world
async def test_a_commit_waits_for_every_mirror_and_each_shard_records_all_its_markers(world):
    await start(world, 2)
    owner_of(world, 1).cut.add("put")
    world.cut.clear()
    assert await end(world, 0, 1) == [LATER, LATER]
    assert ends_in(world, 0) == ends_in(world, 1) == []

    owner_of(world, 1).cut.clear()
    assert await end(world, 0, 1) == [OK, OK]

    for shard, other in ((0, 1), (1, 0)):
        assert ends_in(world, shard) == [[(other, Kind.NOTICE), (shard, Kind.MARKER)]]
        mirrored = (data for name, data in world.mirror.stored.items() if name.shard == shard)
        rounds = [each for data in mirrored for each in decode_rounds(data)]
        assert Kind.BATCH in [entry[0] for each in rounds for _, entry in each.entries()]
    [notice, _] = world.journal.parts[0].history[-1].entries()
    assert Notice.decode(notice[1]) == Notice(1, 7, 0, 0, 0, commit=True)
    await owner_of(world, 0).kill()
    await asyncio.sleep(LEASE_S + 3)
    assert [await write(world, 0), await write(world, 1)] == [2, 2]


@in_world
async def test_an_abort_passes_a_failing_shard_and_its_repeat_informs_the_others(world):
    await start(world, 2)
    owner_of(world, 1).cut.add("put")
    world.cut.clear()
    assert await end(world, 0, 1, commit=False) == [OK, LATER]

    owner_of(world, 1).cut.clear()
    assert await end(world, 1, commit=False, marked=[0]) == [OK]

    assert ends_in(world, 0) == [[(0, Kind.MARKER)], [(1, Kind.NOTICE)]]
    assert ends_in(world, 1) == [[(0, Kind.NOTICE), (1, Kind.MARKER)]]


@in_world
async def test_a_transaction_within_one_shard_does_not_wait_for_the_mirror(world):
    await start(world, 2)
    assert await end(world, 1) == [OK]
    assert (ends_in(world, 0), ends_in(world, 1)) == ([], [[(1, Kind.MARKER)]])


@in_world
async def test_notices_beyond_one_request_precede_the_markers(world):
    await start(world, 3)
    world.cut.clear()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            coordinated_markers, "COORDINATOR_REQUEST", replace(COORDINATOR_REQUEST, most=1)
        )
        assert await end(world, 0, 1, 2) == [OK] * 3
    assert ends_in(world, 0) == [[(1, Kind.NOTICE)], [(2, Kind.NOTICE), (0, Kind.MARKER)]]


@in_world
async def test_many_transactions_share_their_uploads(world):
    await start(world, 2)
    world.cut.clear()
    before, ends = len(world.mirror.stored), []
    for _ in range(200):
        ends.append(asyncio.create_task(end(world, 0, 1)))
        await asyncio.sleep(0.05)

    assert await asyncio.gather(*ends) == [[OK, OK]] * 200
    # In each of ten seconds and two shards, four for the transactions and the usual one.
    assert len(world.mirror.stored) - before <= 11 * 2 * 5
