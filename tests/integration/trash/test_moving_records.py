"""Deleted records move from the leader to a segment, and from there to the store's trash.

No command misses them on their way.
"""

import asyncio
import dataclasses

import pytest
from aquifer_admin.commands import trash as commands
from aquifer_admin.recovery import deleted_topic
from aquifer_admin.trash import contents, in_place, requests
from aquifer_core.errors import InvalidRequestError
from aquifer_core.runtime import patience
from aquifer_storage.adapters.trash import work
from aquifer_storage.adapters.trash.requests import Attempt
from aquifer_storage.domain.trash.intake import TrashIntake
from fixtures.polling import eventually
from fixtures.stack.trash_cluster import KINDS

pytestmark = pytest.mark.wide
TOPIC = "tiered"


async def trash_rows(cluster, topic=TOPIC):
    return (await cluster.json(f"aquifer trash list {topic}"))["segments"]


async def until_in_store(cluster, end, topic=TOPIC):
    async def has_arrived():
        rows = await trash_rows(cluster, topic)
        assert [(row["end_offset"], bool(row["segments"])) for row in rows] == [(end - 1, True)]
        return True

    await eventually(has_arrived, interval_s=0.2)


@pytest.fixture(params=[17, 20], ids=["into a segment", "into the store's trash"])
async def end(request, cluster):
    """The log start. Offsets below 10 are in the store's trash, and the leader holds the others."""
    await cluster.create(TOPIC)
    await cluster.tier(TOPIC)
    await cluster.delete_records(TOPIC, 10)
    await until_in_store(cluster, 10)
    await cluster.json(f"aquifer partitions pause {TOPIC} --reason test")
    await cluster.write(TOPIC)
    await cluster.delete_records(TOPIC, request.param)
    await cluster.until_trashed(TOPIC, request.param)
    return request.param


@pytest.fixture
def move_before(cluster, end, monkeypatch):
    """Lets the records move on just before a function's call with a number. Returns the list of the calls so far."""

    def arrange(module, name, number):
        original, calls = getattr(module, name), []

        async def delayed(*args, **options):
            calls.append(args)
            if len(calls) == number:
                await cluster.json(f"aquifer partitions resume {TOPIC}")
                log = cluster.nodes[1].services.partitions.get(TOPIC, 0).log
                await log.roll_active()
                await eventually(lambda: log.kept_start_offset == end)
                if end == 20:
                    await until_in_store(cluster, end)
            return await original(*args, **options)

        monkeypatch.setattr(module, name, delayed)
        return calls

    return arrange


READS = [(contents, "read_starts"), (in_place, "describe_leaders")]


@pytest.mark.parametrize(("module", "name"), READS)
async def test_a_listing_has_them(cluster, end, move_before, module, name):
    calls = move_before(module, name, 1)

    rows = await trash_rows(cluster)

    assert calls
    listed = {n for row in rows for n in range(row["start_offset"], row["end_offset"] + 1)}
    assert listed == set(range(end))


@pytest.mark.parametrize(("module", "name"), [*READS, (requests, "erase_records")])
async def test_erasing_leaves_none(cluster, move_before, module, name):
    calls = move_before(module, name, 1)

    await cluster.json(f"aquifer trash empty {TOPIC} --yes")

    assert calls
    assert not await trash_rows(cluster)


@pytest.fixture
def during_question(monkeypatch):
    """Confirms the next erasure, after something else has happened."""

    def arrange(event):
        erase = requests.erase_records

        async def delayed(*args, **options):
            monkeypatch.setattr(requests, "erase_records", erase)
            await event()
            return await erase(*args, **options)

        monkeypatch.setattr(commands, "confirm", lambda *_: None)
        monkeypatch.setattr(requests, "erase_records", delayed)

    return arrange


@pytest.mark.parametrize("arguments", [TOPIC, "", "--yes"])
async def test_erasing_spares_a_newer_deletion_in_the_same_segment(
    cluster, during_question, arguments
):
    await cluster.create(TOPIC)
    await cluster.tier(TOPIC)
    await cluster.tier(TOPIC)
    await cluster.delete_records(TOPIC, 5)
    await cluster.until_trashed(TOPIC, 5)

    async def delete_more():
        await cluster.delete_records(TOPIC, 20)
        await until_in_store(cluster, 20)

    during_question(delete_more)

    await cluster.json(f"aquifer trash empty {arguments}")

    await cluster.json(f"aquifer trash restore {TOPIC} --as back")
    await cluster.assert_serves("back", range(5, 20))


@pytest.mark.parametrize("arguments", [TOPIC, "--yes", "--topic-id={id} --yes"])
async def test_erasing_takes_a_listed_segment_that_has_moved_and_spares_newer_ones(
    cluster, during_question, arguments
):
    for topic in (TOPIC, "other"):
        await cluster.create(topic, KINDS[TOPIC])
        await cluster.tier(topic)
        await cluster.tier(topic)
    await cluster.json(f"aquifer partitions pause {TOPIC} --reason test")
    await cluster.delete_records(TOPIC, 10)
    await cluster.until_trashed(TOPIC, 10)
    [row] = await trash_rows(cluster)
    assert not row["segments"]

    async def delete_more():
        await cluster.json(f"aquifer partitions resume {TOPIC}")
        await cluster.delete_records("other", 10)
        await cluster.delete_records(TOPIC, 20)
        await until_in_store(cluster, 20)
        await until_in_store(cluster, 10, "other")

    during_question(delete_more)

    erased = await cluster.json(f"aquifer trash empty {arguments.format(id=row['topic_id'])}")

    assert erased["segments"] == 1
    for topic, offsets in ((TOPIC, range(10, 20)), ("other", range(10))):
        await cluster.json(f"aquifer trash restore {topic} --as {topic}-back")
        await cluster.assert_serves(f"{topic}-back", offsets)


@pytest.mark.parametrize("name", [TOPIC, ""])
async def test_a_restore_does_not_miss_erased_records_that_disabled_tiering_had_moved(
    cluster, name
):
    await cluster.create(TOPIC, "--tiered --config local.retention.bytes=1")
    await cluster.tier(TOPIC)
    await cluster.write(TOPIC)
    log = cluster.nodes[1].services.partitions.get(TOPIC, 0).log
    await eventually(lambda: log.local_log_start_offset == 10)
    await cluster.delete_records(TOPIC, 5)
    await cluster.until_trashed(TOPIC, 5)
    alter = f"aquifer topics alter {TOPIC} --set remote.storage.enable"
    await cluster.json(f"{alter}=false --set remote.log.delete.on.disable=true")
    await until_in_store(cluster, 10)
    await eventually(lambda: cluster.json(f"{alter}=true"), interval_s=0.2)
    await cluster.tier(TOPIC)

    await cluster.json(f"aquifer trash empty {name} --yes")

    await cluster.delete_records(TOPIC, 15)
    await cluster.json(f"aquifer trash restore {TOPIC} --as back")
    await cluster.assert_serves("back", range(10, 15))


@pytest.mark.parametrize("is_deleted_again", [False, True])
async def test_erasing_spares_a_topic_that_was_restored_meanwhile(
    cluster, during_question, is_deleted_again
):
    await cluster.create(TOPIC)
    await cluster.tier(TOPIC)
    await cluster.delete(TOPIC)

    async def use_again():
        await cluster.json(f"aquifer trash restore {TOPIC}")
        await cluster.write(TOPIC)
        if is_deleted_again:
            await cluster.delete(TOPIC)

    during_question(use_again)

    assert (await cluster.json(f"aquifer trash empty {TOPIC}", exit_code=1))["topics"] == []

    if is_deleted_again:
        await cluster.json(f"aquifer trash restore {TOPIC}")
    await cluster.assert_serves(TOPIC, range(20))


async def test_erasing_spares_deletions_that_a_long_listing_has_passed_by(cluster, monkeypatch):
    for topic in ("early", "late"):
        await cluster.create(topic, KINDS[TOPIC])
        await cluster.tier(topic)
        await cluster.tier(topic)
    await cluster.delete_records("early", 10)
    await until_in_store(cluster, 10, "early")

    async def in_two_pages(session, name):
        monkeypatch.setattr(commands, "read_trash", contents.read_trash)
        first = await contents.read_trash(session, "early")
        for topic in ("early", "late"):
            await cluster.delete_records(topic, 20)
            await until_in_store(cluster, 20, topic)
        second = await contents.read_trash(session, "late")
        return dataclasses.replace(first, segments=[*first.segments, *second.segments])

    monkeypatch.setattr(commands, "read_trash", in_two_pages)

    assert (await cluster.json("aquifer trash empty --yes"))["segments"] == 3

    await cluster.json("aquifer trash restore early --as back")
    await cluster.assert_serves("back", range(10, 20))


async def test_erasing_a_copy_of_live_offsets_spares_their_later_deletion(cluster, during_question):
    await cluster.create(TOPIC)
    await cluster.tier(TOPIC)
    alter = f"aquifer topics alter {TOPIC} --set remote.storage.enable"
    await cluster.json(f"{alter}=false --set remote.log.delete.on.disable=true")
    await until_in_store(cluster, 10)
    await eventually(lambda: cluster.json(f"{alter}=true"), interval_s=0.2)
    await cluster.tier(TOPIC)

    async def delete():
        await cluster.delete_records(TOPIC, 5)
        await cluster.until_trashed(TOPIC, 15)

    during_question(delete)

    await cluster.json(f"aquifer trash empty {TOPIC}")

    await cluster.json(f"aquifer trash restore {TOPIC} --as back")
    await cluster.assert_serves("back", range(5))


@pytest.mark.parametrize("failures", [0, 2])
@pytest.mark.parametrize("name", [TOPIC, ""])
async def test_erasing_waits_for_a_segment_that_the_store_is_about_to_keep(
    cluster, monkeypatch, name, failures
):
    asked, released = asyncio.Event(), asyncio.Event()
    disposal, count = TrashIntake._disposal, requests.await_arrivals

    async def slow_disposal(*args):
        answer = await disposal(*args)
        asked.set()
        await released.wait()
        return answer

    async def releasing(*args):
        asyncio.get_running_loop().call_later(0.5, released.set)
        return await count(*args)

    await cluster.create(TOPIC)
    await cluster.tier(TOPIC)
    monkeypatch.setattr(TrashIntake, "_disposal", slow_disposal)
    await cluster.delete_records(TOPIC, 10)
    await asked.wait()
    with monkeypatch.context() as impatient:
        impatient.setattr(patience, "_PATIENCE_S", 0.1)
        impatient.setattr(requests, "follow", _patient_follow)
        for _ in range(failures):
            await cluster.json(f"aquifer trash empty {name} --yes", exit_code=1)
    monkeypatch.setattr(requests, "await_arrivals", releasing)

    erased = await cluster.json(f"aquifer trash empty {name} --yes")

    assert erased["segments"] == 1
    assert not await trash_rows(cluster)


async def _patient_follow(session, submitted, follow=requests.follow):
    async def finished():
        await session.storage.check_trash_requests()
        return not await requests.list_requests(session.metadata)

    await eventually(finished)
    return await follow(session, submitted)


async def test_erasing_waits_for_a_segment_that_begins_to_move_during_the_question(
    cluster, monkeypatch, during_question
):
    asked, released = asyncio.Event(), asyncio.Event()
    disposal, await_arrivals = TrashIntake._disposal, Attempt.await_arrivals

    async def slow_disposal(*args):
        answer = await disposal(*args)
        asked.set()
        await released.wait()
        return answer

    async def releasing(attempt):
        asyncio.get_running_loop().call_later(0.5, released.set)
        return await await_arrivals(attempt)

    async def resume():
        await cluster.json(f"aquifer partitions resume {TOPIC}")
        await asked.wait()

    await cluster.create(TOPIC)
    await cluster.tier(TOPIC)
    await cluster.json(f"aquifer partitions pause {TOPIC} --reason test")
    await cluster.delete_records(TOPIC, 10)
    await cluster.until_trashed(TOPIC, 10)
    monkeypatch.setattr(TrashIntake, "_disposal", slow_disposal)
    monkeypatch.setattr(Attempt, "await_arrivals", releasing)
    during_question(resume)

    assert (await cluster.json(f"aquifer trash empty {TOPIC}"))["segments"] == 1

    assert not cluster.stored(TOPIC)


@pytest.mark.parametrize(
    ("module", "name"), [(in_place, "describe_leaders"), (work._Restoring, "_restoration")]
)
async def test_a_restore_returns_them(cluster, end, move_before, module, name):
    calls = move_before(module, name, 1)

    await cluster.json(f"aquifer trash restore {TOPIC} --as back")

    assert calls
    await cluster.assert_serves("back", range(end))


@pytest.mark.parametrize("topic", KINDS)
@pytest.mark.parametrize("option", ["", "--replace"])
async def test_a_restore_does_not_revive_a_topic_that_was_erased_meanwhile(
    cluster, monkeypatch, topic, option
):
    await cluster.create(topic)
    await cluster.write(topic)
    await cluster.delete(topic)
    if option:
        await cluster.create(topic)
    before, restore_topic = await cluster.topics(), deleted_topic.restore_topic

    async def late(*args, **options):
        await cluster.json(f"aquifer trash empty {topic} --yes")
        return await restore_topic(*args, **options)

    monkeypatch.setattr(deleted_topic, "restore_topic", late)

    with pytest.raises(InvalidRequestError, match="has just been erased"):
        await cluster.json(f"aquifer trash restore {topic} {option}")

    assert (await cluster.topics()).keys() == before.keys()
