"""A linked topic gets its shards when it is promoted."""

import pytest
from fixtures.clients.wire_transactions import read_committed
from fixtures.coordinator.candidates import counted_coordinators

pytestmark = pytest.mark.wide

FURTHER = ("second", "third")


async def test_a_promotion_chooses_the_shards_and_a_rebuild_keeps_them(linked_pair, metadata_dsn):
    pair, target = linked_pair, linked_pair.target

    async def shards_of(name):
        return [each.shard for each in (await target.topics())[name].partitions]

    for name in FURTHER:
        await target.start_coordinator(name)
    await pair.create("early", 2)
    await pair.create("t")
    await pair.write(b"0")
    async with counted_coordinators(target.channel, metadata_dsn, 3):
        await pair.link()
        await pair.until_copied(1)
        await pair.until_copied(0, "early")
        await target.json("aquifer link promote old early --clients-stopped")
        await target.json("aquifer link promote old t --clients-stopped")
    assert await target.produce("t", [b"1"]) == [1]
    chosen = [*await shards_of("early"), *await shards_of("t")]
    assert len(set(chosen)) > 1

    await target.stop(1, "manager", "coordinator", *FURTHER)
    target.lose_disks(1)
    await target.lose_database()
    await target.json("aquifer metadata rebuild --apply")
    await target.start(1)

    assert [*await shards_of("early"), *await shards_of("t")] == chosen
    assert await target.produce("t", [b"2"]) == [2]
    assert await read_committed(pair.bootstrap, "t") == [b"0", b"1", b"2"]
