"""A promotion waits while clients would miss records, and leaves a log that does not depend on its source."""

import asyncio
from functools import partial

import pytest
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.errors import AquiferError
from aquifer_manager.adapters.links import promotion
from confluent_kafka import Consumer
from fixtures.apache_kafka.differential import Probe
from fixtures.clients.kafka_clients import in_thread, poll_messages
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.polling import eventually
from fixtures.stack.read_replica import LATEST
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.wide

PROMOTE = "aquifer link promote old"
ON_WORD = f"{PROMOTE} --clients-stopped"


async def test_a_record_that_arrives_during_the_last_checks_is_copied(linked_pair, monkeypatch):
    pair, last_check, late = linked_pair, promotion._unfinished, [b"late"]

    async def write_and_check(chosen):
        if late:
            await pair.write(late.pop())
        return await last_check(chosen)

    monkeypatch.setattr(promotion, "_unfinished", write_and_check)
    await pair.create()
    await pair.link()
    await pair.until_copied(0)

    failed = await pair.target.json(ON_WORD, 1)
    assert [item["kind"] for item in failed["checklist"]][:1] == ["producers"], failed
    await pair.target.json(ON_WORD)

    assert await pair.target.produce("t", [b"new"]) == [1]
    assert await read_committed(pair.bootstrap, "t") == [b"late", b"new"]


async def test_a_group_with_members_here_gets_its_offsets_before_the_promotion(linked_pair):
    """It has moved with an earlier stage, and would start this topic at its end."""
    pair, target = linked_pair, linked_pair.target
    await target.json("aquifer topics create earlier")
    await target.produce("earlier", [b"0"])
    await pair.create()
    await pair.write(b"0", b"1")
    await pair.theirs().commit("billing", 1)
    settings = {"group.id": "billing", "auto.offset.reset": "earliest"}
    member = Consumer({"bootstrap.servers": pair.bootstrap, **settings})
    try:
        member.subscribe(["earlier"])
        await in_thread(poll_messages, member, 1)
        await pair.link()
        await pair.until_copied(2)
        await pair.until_blocked("", "'billing' has members here")
    finally:
        await in_thread(member.close)

    await target.json(ON_WORD)

    offsets = WireProducer(pair.ours().port, "")
    assert await offsets.offset("billing", "t") == 1


async def test_a_waiting_promotion_takes_all_its_topics_and_keeps_its_link(linked_pair):
    pair, target = linked_pair, linked_pair.target
    for name in "tu":
        await pair.create(name)
    await pair.link()
    for name in "tu":
        await pair.until_copied(0, name)
    await target.json("aquifer link alter old --topics t")
    await target.stop("manager")
    async with target.session() as session:
        request = pb.Promotion(id="both", topics=["t", "u"], expects_no_writes=True)
        await session.metadata.promote_link(name="old", promotion=request)
        with pytest.raises(AquiferError, match="promotion"):
            await target.json("aquifer link delete old --yes")
    await target.json("aquifer topics delete u --yes")
    await target.start()

    async def is_refused():
        async with target.session() as session:
            [status] = await session.metadata.list_links(name="old")
        assert not status.promoted
        return "has no copy of 'u'" in " ".join(status.report.blockers)

    await eventually(is_refused, interval_s=0.05)


async def test_a_producer_id_of_the_source_starts_anew_on_every_kind_of_broker(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await pair.create()

    async def write(side, *outcomes):
        producer = WireProducer(side.port, "writer")
        assert await producer.init() is ErrorCode.none
        for value, commit in outcomes:
            await producer.send("t", value)
            await producer.end(commit=commit)
        return producer.producer_id

    async def read_from_each_broker(end):
        await pair.ours().until_offset(LATEST, end, 1)
        for port in (await pair.ours().described())[1].values():
            side = pair.ours()
            side.leader = partial(asyncio.sleep, 0, Probe(port, ""))
            yield await side.values(range(end), 1)

    theirs = await write(pair.theirs(), (b"0", True), (b"aborted", False))
    await write(pair.ours())  # It takes its id while the cluster has one broker.
    await target.start_stateless()
    await pair.link()
    assert [values async for values in read_from_each_broker(4)] == [[b"0"]] * 2
    await target.json(ON_WORD)

    assert await write(pair.ours(), (b"4", True), (b"aborted", False)) == theirs
    assert [values async for values in read_from_each_broker(8)] == [[b"0", b"4"]] * 2
    await target.until_errors()
