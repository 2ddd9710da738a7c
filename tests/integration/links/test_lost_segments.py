"""A copy that has lost a segment is not taken for complete while its source has those records."""

import asyncio
from contextlib import suppress

import pytest
from aquifer_admin.recovery.losses import TopicLosses
from aquifer_core.errors import AquiferError
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.polling import eventually
from fixtures.stack.read_replica import EARLIEST
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.wide

VALUES = [b"0", b"1", b"2"]
each_segment = pytest.mark.parametrize("lost", range(len(VALUES)))


async def copy_in_three_segments(pair):
    await pair.create()
    await pair.link()
    for offset, value in enumerate(VALUES):
        await pair.write(value)
        await pair.until_copied(offset + 1)


def lose_segment(target, number):
    """Returns its file and its bytes."""
    file = sorted(target.store.rglob("*.log"), key=lambda path: path.stat().st_mtime_ns)[number]
    data = file.read_bytes()
    file.unlink()
    return file, data


async def lose_and_accept(target, number):
    lose_segment(target, number)
    return await target.json("aquifer scrub t --accept-loss")


async def test_a_loss_that_a_rebuild_finds_holds_up_the_promotion(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copy_in_three_segments(pair)
    await target.stop_all()
    lose_segment(target, 1)
    await target.lose_database()
    await target.run("aquifer metadata rebuild --apply")
    await target.start(1)

    await pair.until_blocked("", "has lost the offsets 1-1 here")


async def is_held_up(target, text):
    for command in (
        "catch-up old",
        "promote old --dry-run",
        "promote old --clients-stopped --wait 3s",
    ):
        assert text in " ".join((await target.json(f"aquifer link {command}", 1))["blockers"])
    return True


async def test_a_loss_that_a_consumer_meets_holds_up_the_promotion(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copy_in_three_segments(pair)
    await target.stop_all()
    lose_segment(target, 1)
    await target.start(1)

    async def is_reported():
        with suppress(AssertionError, TimeoutError):
            await asyncio.wait_for(pair.ours().values(range(1, 2)), 2)
        return (await target.run("aquifer status")).code

    await eventually(is_reported)
    await target.until_errors("offsets_unreadable")

    assert await is_held_up(target, "offset 1 of t-0 cannot be read")


async def test_a_loss_that_a_scrub_cannot_heal_counts_until_the_object_returns(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copy_in_three_segments(pair)
    file, data = lose_segment(target, 1)

    await target.json("aquifer scrub t --heal", 1)
    await target.until_errors("offsets_missing", "link_blocked")
    assert await is_held_up(target, "has lost the offsets 1-1 here")

    file.write_bytes(data)
    await target.json("aquifer scrub t --heal")
    await target.until_errors()
    await target.json("aquifer link promote old --clients-stopped")
    assert await read_committed(pair.bootstrap, "t") == VALUES


async def test_a_link_is_kept_while_only_its_source_has_what_a_forced_promotion_lacks(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copy_in_three_segments(pair)
    await lose_and_accept(target, 1)
    await target.until_errors("link_blocked")

    promoted = await target.json("aquifer link promote old --force --yes")

    assert "topics delete" not in str(promoted)
    with pytest.raises(AquiferError, match="t-0 has lost the offsets 1-1"):
        await target.json("aquifer link delete old")
    await target.json("aquifer link delete old --force")


@each_segment
async def test_an_accepted_loss_is_reported_until_the_topic_is_copied_again(linked_pair, lost):
    pair, target = linked_pair, linked_pair.target
    await copy_in_three_segments(pair)
    await lose_and_accept(target, lost)
    text = f"has lost the offsets {lost}-{lost} here, which the source still has"

    [finding] = await target.until_errors("link_blocked")
    assert text in finding["cause"]
    assert await is_held_up(target, text)

    await target.json("aquifer topics delete t --yes")
    await target.until_errors()
    await pair.until_copied(3)
    await target.json("aquifer link promote old --clients-stopped")
    assert await read_committed(pair.bootstrap, "t") == VALUES


async def test_the_loss_of_the_first_segment_is_a_gap_although_the_broker_has_moved_on(
    linked_pair, monkeypatch
):
    pair, target, accept = linked_pair, linked_pair.target, TopicLosses.accept

    async def accept_late(losses, removed):
        await pair.ours().until_offset(EARLIEST, 1)
        await accept(losses, removed)

    monkeypatch.setattr(TopicLosses, "accept", accept_late)
    await copy_in_three_segments(pair)

    scrubbed = await lose_and_accept(target, 0)

    assert scrubbed["accepted_gaps"] == [{"partition": 0, "offsets": "0-0"}]
    await target.until_errors("link_blocked")
    assert await read_committed(pair.bootstrap, "t") == VALUES[1:]


@each_segment
async def test_a_loss_no_longer_counts_once_the_source_has_deleted_those_records(linked_pair, lost):
    pair, target = linked_pair, linked_pair.target
    await copy_in_three_segments(pair)
    await lose_and_accept(target, lost)
    await target.until_errors("link_blocked")

    await pair.delete_records("t", lost + 1)
    await pair.write(b"3")
    await target.until_errors()
    await target.json("aquifer link promote old --clients-stopped")
    assert await read_committed(pair.bootstrap, "t") == [*VALUES[lost + 1 :], b"3"]


async def test_nothing_advises_to_delete_a_copy_whose_source_is_gone(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copy_in_three_segments(pair)
    await lose_and_accept(target, 1)
    await target.until_errors("link_blocked")

    await pair.source.stop(1)

    await target.until_errors("link_down")
    assert "topics delete" not in (await target.run("aquifer link status old")).out


@each_segment
async def test_a_forced_promotion_keeps_the_rest_and_uses_no_offset_again(
    linked_pair, lost, monkeypatch
):
    pair, target, accept = linked_pair, linked_pair.target, TopicLosses.accept

    async def accept_late(losses, removed):
        # The log start has time to rise past a lost first segment.
        await pair.ours().until_offset(EARLIEST, 0 if lost else 1)
        await accept(losses, removed)

    monkeypatch.setattr(TopicLosses, "accept", accept_late)
    await copy_in_three_segments(pair)
    await pair.source.stop(1)
    await lose_and_accept(target, lost)
    await target.stop_all()
    await target.start(1)

    [row] = (await target.json("aquifer link promote old --force --yes"))["topics"]

    assert f"offsets that the copy has lost: {lost}-{lost} of partition 0" in row["notes"]
    [offset] = await target.produce("t", [b"new"])
    assert offset >= len(VALUES)
    rest = [value for number, value in enumerate(VALUES) if number != lost]
    assert await read_committed(pair.bootstrap, "t") == [*rest, b"new"]
    await target.until_errors()


async def test_a_forced_promotion_aborts_a_transaction_whose_marker_was_lost(
    linked_pair, monkeypatch
):
    pair, target = linked_pair, linked_pair.target
    monkeypatch.setattr("aquifer_manager.adapters.links.partition.SEGMENT_BYTES", 1)
    monkeypatch.setattr("aquifer_manager.adapters.links.reader.FETCH_BYTES", 1)
    await pair.create()
    await pair.write(b"0")
    producer = WireProducer(pair.theirs().port, "writer")
    assert await producer.init() is ErrorCode.none
    await producer.send("t", b"aborted")
    await producer.end(commit=False)
    await pair.link()
    await pair.until_copied(3)
    await lose_and_accept(target, 2)

    await target.json("aquifer link promote old --force --yes")

    await target.produce("t", [b"new"])
    assert await read_committed(pair.bootstrap, "t") == [b"0", b"new"]
