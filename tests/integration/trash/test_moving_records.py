"""Deleted records move from the leader to a segment, and from there to the store's trash. No command misses them on their way."""

import pytest
from aquifer_admin.commands import trash as commands
from aquifer_admin.trash import contents, in_place
from fixtures.polling import eventually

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

        async def delayed(*args):
            calls.append(args)
            if len(calls) == number:
                await cluster.json(f"aquifer partitions resume {TOPIC}")
                log = cluster.nodes[1].services.partitions.get(TOPIC, 0).log
                await log.roll_active()
                await eventually(lambda: log.kept_start_offset == end)
                if end == 20:
                    await until_in_store(cluster, end)
            return await original(*args)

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


@pytest.mark.parametrize(("module", "name"), [*READS, (commands, "erase")])
async def test_erasing_leaves_none(cluster, move_before, module, name):
    calls = move_before(module, name, 1)

    await cluster.json(f"aquifer trash empty {TOPIC} --yes")

    assert calls
    assert not await trash_rows(cluster)


async def test_erasing_spares_newer_deletions_and_fails_if_that_leaves_any(
    cluster, end, move_before, monkeypatch
):
    await cluster.create("diskless")
    await cluster.tier("diskless")
    move_before(commands, "erase", 1)
    erase = commands.erase

    async def after_another_deletion(*args):
        monkeypatch.setattr(commands, "erase", erase)
        await cluster.delete_records("diskless", 10)
        await until_in_store(cluster, 10, "diskless")
        return await erase(*args)

    monkeypatch.setattr(commands, "erase", after_another_deletion)

    is_left = end == 20
    await cluster.json("aquifer trash empty --yes", exit_code=int(is_left))

    assert bool(await trash_rows(cluster)) == is_left
    await cluster.json("aquifer trash restore diskless --as back")
    await cluster.assert_serves("back", range(10))
    await cluster.json("aquifer trash empty --yes")
    assert not await trash_rows(cluster)


@pytest.mark.parametrize("number", [1, 2])
async def test_a_restore_returns_them(cluster, end, move_before, number):
    calls = move_before(in_place, "describe_leaders", number)

    await cluster.json(f"aquifer trash restore {TOPIC} --as back")

    assert len(calls) >= number
    await cluster.assert_serves("back", range(end))
