"""Links, their topics and their promotions outlive the database."""

import pytest
from fixtures.clients.kafka_clients import consume, in_thread
from fixtures.clients.wire_transactions import read_committed
from fixtures.stack.read_replica import EARLIEST

pytestmark = pytest.mark.wide


async def rebuild(target, backup=None):
    await target.stop_all()
    target.lose_disks(1)
    await (target.restore_backup(backup) if backup else target.lose_database())
    await target.json("aquifer metadata rebuild --apply")
    await target.start(1)


@pytest.mark.parametrize("database", ["lost", "rolled back"])
async def test_a_copy_continues_and_a_promotion_stays(linked_pair, database):
    pair, target = linked_pair, linked_pair.target
    await pair.create()
    await pair.write(b"0", b"1")
    await pair.theirs().commit("billing", 1)
    await pair.link()
    await pair.until_copied(2)
    backup = await target.back_up() if database == "rolled back" else None
    await pair.write(b"2")
    await pair.until_copied(3)

    await rebuild(target, backup)
    await pair.write(b"3")
    await pair.until_copied(4)
    backup = backup and await target.back_up()
    await target.json("aquifer link promote old")
    assert await target.produce("t", [b"4"]) == [4]
    await pair.write(b"forgotten")

    await rebuild(target, backup)
    await pair.until_status(lambda link: link["topics"][0]["lag"] == 1, exit_code=1)
    assert await target.produce("t", [b"5"]) == [5]
    assert await read_committed(pair.bootstrap, "t") == [b"%d" % number for number in range(6)]
    [first] = await in_thread(lambda: consume(pair.bootstrap, "t", 1, group="billing"))
    assert first.offset() == 1


async def test_an_empty_log_keeps_its_offset_through_a_rebuild_after_its_promotion(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await pair.create()
    await pair.write(b"0", b"1")
    await pair.delete_records("t", 2)
    await pair.link()
    await pair.until_copied(2)
    await target.json("aquifer link promote old")

    await rebuild(target)

    assert await target.produce("t", [b"2"]) == [2]
    assert await pair.ours().offset(EARLIEST) == 2
