"""The services carry out a restore or an erasure, whatever happens to the command that asked for it."""

import asyncio

import pytest
from aquifer_admin.trash import requests
from aquifer_core.errors import (
    AlreadyExistsError,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.runtime import patience
from aquifer_metadata.adapters.postgres.trash import requests as stored_requests
from aquifer_storage.adapters.trash import work
from aquifer_storage.domain.trash.purge import TrashPurge
from fixtures.polling import eventually
from sqlalchemy import text

pytestmark = pytest.mark.wide
RESTORE = "aquifer trash restore tiered --as back"


@pytest.fixture(autouse=True)
async def deleted(cluster, monkeypatch):
    """Offsets 0 to 9 are in the store's trash, and 10 to 14 in a live segment. Leases are short."""
    listing = stored_requests._LIST.text.replace(f"+ {stored_requests._LEASE_MS}", "+ 500")
    monkeypatch.setattr(stored_requests, "_LIST", text(listing))
    await cluster.create("tiered")
    await cluster.tier("tiered")
    await cluster.tier("tiered")
    await cluster.delete_records("tiered", 15)
    await eventually(lambda: len(list(cluster.store.glob("tiered-*/0/*.manifest"))) == 1)
    await cluster.until_trashed("tiered", 15)


async def submit_only(cluster, monkeypatch, line):
    """Runs a command that is interrupted as soon as it has asked."""

    async def interrupted(*_):
        raise InvalidRequestError("interrupted")

    with monkeypatch.context() as patch:
        patch.setattr(requests, "follow", interrupted)
        with pytest.raises(InvalidRequestError, match="interrupted"):
            await cluster.json(line)


def hold(monkeypatch, owner, name):
    """Holds the calls of a method. Returns the events that say that one has come, and that let them pass."""
    has_come, may_pass, original = asyncio.Event(), asyncio.Event(), getattr(owner, name)

    async def held(*args, **options):
        has_come.set()
        await may_pass.wait()
        return await original(*args, **options)

    monkeypatch.setattr(owner, name, held)
    return has_come, may_pass


async def until_finished(cluster):
    async with cluster.session() as session:

        async def is_finished():
            await session.storage.check_trash_requests()
            return not await requests.list_requests(session.metadata)

        await eventually(is_finished)


async def test_a_restore_finishes_without_its_command_and_a_repeat_reports_it(cluster, monkeypatch):
    await submit_only(cluster, monkeypatch, RESTORE)

    await until_finished(cluster)

    await cluster.assert_serves("back", range(15))
    [partition] = (await cluster.json(RESTORE))["partitions"]
    assert (partition["start_offset"], partition["end_offset"]) == (0, 14)
    await cluster.delete("back")
    with pytest.raises(RemoteResourceNotFoundError):
        await cluster.json(RESTORE)


async def test_an_erasure_finishes_without_its_command(cluster, monkeypatch):
    await submit_only(cluster, monkeypatch, "aquifer trash empty --yes")

    await until_finished(cluster)

    await cluster.until_trashed("tiered", 0)
    assert len(list(cluster.store.glob("tiered-*/0/*.log"))) == 1


async def test_a_second_restore_does_not_take_the_name_of_the_first(cluster):
    await cluster.json(RESTORE)
    await cluster.delete_records("tiered", 18)

    with pytest.raises(AlreadyExistsError, match="choose another name"):
        await cluster.json(RESTORE)

    await cluster.assert_serves("back", range(15))
    await cluster.until_trashed("tiered", 3)


@pytest.mark.parametrize("step", ["_copy_in_place", "_record", "_describe", "_untiered"])
async def test_a_restore_goes_on_after_an_outage(cluster, monkeypatch, step):
    original, calls = getattr(work._Restoring, step), []

    async def failing_once(*args):
        result = await original(*args)
        calls.append(args)
        if len(calls) == 1:
            raise UnavailableError("the store is down")
        return result

    monkeypatch.setattr(work._Restoring, step, failing_once)

    assert not (await cluster.json(RESTORE))["failures"]

    assert calls[1:]
    await cluster.assert_serves("back", range(15))
    await cluster.until_trashed("tiered", 0)


@pytest.mark.parametrize("kind", [UnavailableError, OSError])
async def test_the_command_and_status_name_what_holds_a_request_up(cluster, monkeypatch, kind):
    async def failing(*_, **__):
        raise kind("the store is down")

    with monkeypatch.context() as patch:
        patch.setattr(TrashPurge, "erase", failing)
        patch.setattr(patience, "_PATIENCE_S", 2.0)
        with pytest.raises(UnavailableError, match=r"no progress .*the store is down"):
            await cluster.json("aquifer trash empty tiered --yes")
        assert "the store is down" in (await cluster.json("aquifer status"))["trash"]["notice"]

    await until_finished(cluster)
    await cluster.until_trashed("tiered", 0)


async def test_a_restore_takes_nothing_that_an_unfinished_erasure_has_chosen(cluster, monkeypatch):
    has_come, may_pass = hold(monkeypatch, TrashPurge, "erase")
    await submit_only(cluster, monkeypatch, "aquifer trash empty --yes")
    await has_come.wait()
    await cluster.delete_records("tiered", 18)

    await cluster.json(RESTORE)

    may_pass.set()
    await cluster.assert_serves("back", range(15, 18))
    await until_finished(cluster)
    assert not list(cluster.store.glob(f"tiered-*/0/{0:020d}-*"))


@pytest.mark.parametrize("rival", ["empty tiered --yes", "restore tiered --as other"])
async def test_an_unfinished_restore_refuses_a_rival(cluster, monkeypatch, rival):
    has_come, may_pass = hold(monkeypatch, work._Restoring, "run")
    await submit_only(cluster, monkeypatch, RESTORE)
    await has_come.wait()

    with pytest.raises(PreconditionError, match="are being restored as 'back'"):
        await cluster.json(f"aquifer trash {rival}")

    may_pass.set()
    await cluster.json(RESTORE)
    await cluster.assert_serves("back", range(15))


async def test_the_refusal_of_a_rival_names_a_command_that_follows_the_restore(
    cluster, monkeypatch
):
    has_come, may_pass = hold(monkeypatch, work._Restoring, "run")
    await submit_only(cluster, monkeypatch, f"{RESTORE} --reason below_log_start")
    await has_come.wait()
    with pytest.raises(PreconditionError, match="a restore with --reason below_log_start"):
        await cluster.json(RESTORE)

    with pytest.raises(PreconditionError, match="wait for that with") as refusal:
        await cluster.json("aquifer trash restore tiered --as other")

    may_pass.set()
    await cluster.json(refusal.value.message.split("`")[1])
    await cluster.assert_serves("back", range(15))


async def test_a_restore_whose_name_was_taken_meanwhile_can_be_completed(cluster, monkeypatch):
    has_come, may_pass = hold(monkeypatch, work._Restoring, "_record")
    restoring = asyncio.create_task(cluster.json(RESTORE, exit_code=1))
    await has_come.wait()
    await cluster.create("back", "--config aquifer.trash.enable=false")
    may_pass.set()
    assert "wait in the trash" in (await restoring)["failures"][0]
    await cluster.delete("back")
    other = await cluster.json("aquifer trash restore tiered --as other", exit_code=1)
    assert "finish it with `aquifer trash restore back`" in other["failures"][-1]

    await cluster.json("aquifer trash restore back")

    await cluster.assert_serves("back", range(15))


async def test_what_an_unfinished_restore_has_taken_can_be_erased(cluster, monkeypatch):
    has_come, may_pass = hold(monkeypatch, work._Restoring, "_record")
    await submit_only(cluster, monkeypatch, RESTORE)
    await has_come.wait()
    assert cluster.stored("back")

    await cluster.json("aquifer trash empty back --yes")

    await until_finished(cluster)
    may_pass.set()
    async with cluster.session() as session:
        [request] = await requests.list_requests(session.metadata, with_finished=True)
    assert "erased from the trash during its restore" in request.failures[0]
    await eventually(lambda: not list(cluster.store.glob(f"*/0/{0:020d}-*.log")))
    assert "back" not in await cluster.topics()


async def test_a_restore_does_not_miss_what_a_partial_one_has_taken(cluster):
    await cluster.json("aquifer topics alter tiered --set retention.bytes=0 --yes")
    await eventually(lambda: not list(cluster.store.glob("tiered-*/0/*.manifest")))
    await cluster.until_trashed("tiered", 20)

    await cluster.json("aquifer trash restore tiered --as first --reason retention_size")
    await cluster.json(RESTORE)

    await cluster.assert_serves("first", range(10, 20))
    await cluster.assert_serves("back", range(10))
    await cluster.until_trashed("tiered", 0)
