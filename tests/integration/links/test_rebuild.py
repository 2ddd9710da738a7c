"""A promoted topic outlives the database."""

import pytest
from fixtures.stack.read_replica import EARLIEST

pytestmark = pytest.mark.wide


async def rebuild(target):
    await target.stop_all()
    target.lose_disks(1)
    await target.lose_database()
    await target.json("aquifer metadata rebuild --apply")
    await target.start(1)


async def test_an_empty_log_keeps_its_offset_through_a_rebuild_after_its_promotion(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await pair.create()
    await pair.write(b"0", b"1")
    await pair.delete_records("t", 2)
    await pair.link()
    await pair.until_copied(2)
    await target.json("aquifer link promote old --clients-stopped")

    await rebuild(target)

    assert await target.produce("t", [b"2"]) == [2]
    assert await pair.ours().offset(EARLIEST) == 2
