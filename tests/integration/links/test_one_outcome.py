"""A promotion has changed nothing or is final, and says which. What stays at the source is never hidden."""

import asyncio
from contextlib import suppress

import pytest
from aquifer_admin.links import fences
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_manager.adapters.links.runner import LinkRunner
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.wide

PROMOTE = "aquifer link promote old"
ON_WORD = f"{PROMOTE} --clients-stopped"


async def copied(pair):
    await pair.create()
    await pair.write(b"0")
    await pair.link()
    await pair.until_copied(1)


async def has_fence(pair):
    listed = await pair.target.run(f"aquifer acls list --bootstrap {pair.source.bootstrap} --json")
    permissions = {acl["permission"] for acl in listed.document["acls"]}
    assert "allow" in permissions
    return "deny" in permissions


async def test_a_sealed_topic_is_reported_as_final_and_later_records_are_named(
    linked_pair, monkeypatch
):
    pair, target = linked_pair, linked_pair.target
    await copied(pair)

    async def fail(_):
        raise UnavailableError("the bucket does not respond")

    with monkeypatch.context() as outage:
        outage.setattr(LinkRunner, "_record", fail)
        waits_s = iter((2, 4, 8))

        async def is_final():
            done = await target.run(f"{ON_WORD} --wait {next(waits_s, 30)}s")
            assert (done.code, "is final" in done.err, "not promoted" in done.err) == (
                1,
                True,
                False,
            )
            return True

        await eventually(is_final, 120)
        await pair.write(b"1", b"2")

    done = await target.json(ON_WORD, 1)
    assert (done["outcome"], done["left_behind"]) == ("promoted", ["offsets 1-2 of t-0"])
    with pytest.raises(AquiferError, match="only the source has offsets 1-2 of t-0"):
        await target.json("aquifer link delete old")
    assert "2 of t" in (await target.json("aquifer link delete old --force"))["notices"][0]


@pytest.mark.parametrize("away", ["source", "manager"])
async def test_a_link_is_deleted_only_after_a_look_at_its_source(linked_pair, away):
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    await target.json(ON_WORD)
    await (pair.source.stop(1) if away == "source" else target.stop("manager"))

    refused = await target.run("aquifer link delete old --timeout 5s")
    assert (refused.code, "cannot be read" in " ".join(refused.err.split())) == (1, True), refused
    await target.json("aquifer link delete old --force")


@pytest.mark.parametrize("is_killed", [False, True])
async def test_the_fence_of_an_interrupted_promotion_goes_or_is_an_error(
    linked_pair, monkeypatch, is_killed
):
    pair, target = linked_pair, linked_pair.target
    theirs = f"--bootstrap {pair.source.bootstrap}"
    await copied(pair)
    await target.run(f"aquifer acls create --principal User:alice --topic t --producer {theirs}")
    producer = WireProducer(pair.theirs().port, "writer")
    assert await producer.init() is ErrorCode.none
    await producer.send("t", b"open")

    async def interrupt(*_):
        raise asyncio.CancelledError

    with monkeypatch.context() as patch:
        patch.setattr(fences, "await_everywhere", interrupt)
        if is_killed:
            patch.setattr(fences, "lift", interrupt)
        with suppress(asyncio.CancelledError):
            assert (await target.json(f"{PROMOTE} --fence", 130))["outcome"] == "unchanged"

    if is_killed:
        assert await has_fence(pair)
        [finding] = await target.until_errors("source_fenced")
        with pytest.raises(AquiferError, match="link unfence old"):
            await target.json("aquifer link delete old --yes")
        await target.follow(finding["remedy"])
    await target.until_errors()
    assert not await has_fence(pair)


async def test_a_second_promotion_leaves_the_fence_of_the_first(linked_pair):
    pair, target = linked_pair, linked_pair.target
    theirs = f"--bootstrap {pair.source.bootstrap}"
    await copied(pair)
    await target.run(f"aquifer acls create --principal User:alice --topic t --producer {theirs}")
    producer = WireProducer(pair.theirs().port, "writer")
    assert await producer.init() is ErrorCode.none
    await producer.send("t", b"open")

    first = asyncio.create_task(target.json(f"{PROMOTE} --fence --wait 200s"))
    await eventually(lambda: has_fence(pair))
    with pytest.raises(AquiferError, match="another promotion"):
        await target.json(f"{PROMOTE} --fence --wait 1s")
    await producer.end(commit=True)

    assert ((await first)["outcome"], await has_fence(pair)) == ("promoted", True)
    assert (await target.json(f"{PROMOTE} --dry-run"))["outcome"] == "promoted"


async def test_a_copy_that_returns_from_the_trash_is_promoted_without_its_source(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    await target.json("aquifer link delete old --yes")
    await pair.source.stop(1)
    await target.json("aquifer trash restore t")
    with pytest.raises(AquiferError, match="'other' does not exist"):
        await target.json("aquifer link promote other --force --yes")

    await target.json(f"{PROMOTE} t --force --yes")

    assert await target.produce("t", [b"1"]) == [1]
    assert await read_committed(pair.bootstrap, "t") == [b"0", b"1"]
    assert (await target.json("aquifer link status"))["links"] == []
