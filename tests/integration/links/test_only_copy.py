"""A copy is neither deleted nor continued unless its source is known to have the same records."""

import asyncio
import dataclasses
import shutil

import psycopg
import pytest
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.record_batch import iter_batches, rebuild_batch
from aquifer_manager.adapters.links.runner import LinkRunner
from aquifer_manager.adapters.links.source import Login, Source
from aquifer_metadata.adapters.postgres.links import store as link_store
from confluent_kafka import Producer
from fixtures.clients.kafka_clients import CLIENT_DEADLINE_S, in_thread
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

DELETE = "aquifer link delete old --yes"


async def rewrite_source(pair, *changes):
    """Restarts the source after a function has changed the batches of each partition of `t`."""
    port = pair.theirs().port
    await pair.source.stop(1)
    for number, change in enumerate(changes):
        [log] = pair.source.root.glob(f"**/t-{number}/*.log")
        batches = change(list(iter_batches(log.read_bytes())))
        log.write_bytes(b"".join(batch.data for batch in batches))
    await pair.source.start(1, listeners=f"PLAINTEXT://127.0.0.1:{port}")


async def write_keys(pair, partition, *keys):
    """One batch for each key, which is also the value."""

    def write():
        producer = Producer({"bootstrap.servers": pair.source.bootstrap})
        for key in keys:
            producer.produce("t", key, key, partition)
            assert not producer.flush(CLIENT_DEADLINE_S)

    await in_thread(write)


async def until_problem(pair, text):
    await pair.until_status(lambda link: text in " ".join(link["topics"][0]["notes"]), exit_code=1)


async def copied_pair(pair):
    await pair.create()
    for value in (b"old 0", b"old 1"):
        await pair.write(value)
    await pair.link()
    await pair.until_copied(2)


async def test_another_history_moves_no_group_and_deletes_no_record(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copied_pair(pair)
    await target.stop()
    await rewrite_source(pair, lambda batches: batches[:1])
    await pair.write(b"new 1", b"new 2")
    await pair.theirs().commit("billing", 3)
    await target.start(1)
    await until_problem(pair, "has lost records")
    assert await WireProducer(pair.ours().port, "").offset("billing", "t") == -1

    await target.stop()
    await pair.delete_records("t", 3)
    await pair.write(b"new 3")
    await target.start(1)
    await pair.until_blocked("", "has lost records")

    with pytest.raises(AquiferError, match="only copy"):
        await target.json(DELETE)
    assert await read_committed(pair.bootstrap, "t") == [b"old 0", b"old 1"]


async def test_a_restore_that_brings_back_the_present_leader_epoch_is_noticed(
    linked_pair, tmp_path
):
    """The link sees no election, and the source's log ends where it did."""
    pair, source = linked_pair, linked_pair.source
    await pair.create()
    await pair.write(b"old 0")
    listeners = f"PLAINTEXT://127.0.0.1:{pair.theirs().port}"

    async def write_unseen(value):
        """Writes at another port, and then serves at the link's. Each start and stop raises the epoch."""
        await source.start(1)
        await pair.write(value)
        await source.stop(1)
        await source.start(1, listeners=listeners)

    await source.stop(1)
    shutil.copytree(source.root, tmp_path / "backup")
    await write_unseen(b"old 1")
    await pair.link()
    await pair.until_copied(2)

    await source.stop(1)
    await pair.target.until_errors("link_down")
    shutil.rmtree(source.root)
    shutil.copytree(tmp_path / "backup", source.root)
    async with await psycopg.AsyncConnection.connect(pair.source_dsn) as connection:
        await connection.execute("UPDATE topic_partition SET leader_epoch = leader_epoch - 4")
    await write_unseen(b"new 1")

    await until_problem(pair, "other records")
    assert await read_committed(pair.bootstrap, "t") == [b"old 0", b"old 1"]


async def test_a_source_that_was_restored_and_has_reused_its_epoch_is_not_continued(linked_pair):
    pair = linked_pair
    await copied_pair(pair)
    await rewrite_source(
        pair,
        lambda batches: [
            batches[0],
            rebuild_batch(batches[1], bytes(batches[1].records_data).replace(b"old", b"new")),
        ],
    )
    await pair.write(b"new 2")

    await until_problem(pair, "other records")
    assert await read_committed(pair.bootstrap, "t") == [b"old 0", b"old 1"]


async def test_deleting_a_link_whose_source_is_gone_needs_force(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copied_pair(pair)
    await pair.source.stop(1)
    await target.until_errors("link_down")

    with pytest.raises(AquiferError, match="only copy"):
        await target.json(DELETE)
    assert await read_committed(pair.bootstrap, "t") == [b"old 0", b"old 1"]
    assert (await target.json(f"{DELETE} --force"))["deleted_topics"] == ["t"]


@pytest.mark.parametrize("obstacle", ["none", "forced promotion", "lost records"])
async def test_an_outdated_copy_is_replaced_only_by_a_whole_one(linked_pair, obstacle):
    pair, target = linked_pair, linked_pair.target
    await pair.create(partitions=2, cleanup_policy="compact", delete_retention_ms="1")
    await write_keys(pair, 0, b"a")
    await write_keys(pair, 1, b"x", b"y")
    await pair.theirs().commit("billing", 1)
    await pair.link()
    await pair.until_status(lambda link: link["topics"][0]["copied_offsets"] == 3)
    before = (await target.topics())["t"].topic_id
    await target.stop()
    await write_keys(pair, 0, b"b", b"c")
    await rewrite_source(
        pair,
        lambda batches: batches[2:],
        lambda batches: batches[:1] if obstacle == "lost records" else batches,
    )

    async def is_promoted():
        promotion = pb.Promotion(id="forced", topics=["t"], force=True)
        async with target.session() as session:
            return (await session.metadata.promote_link(name="old", promotion=promotion)).done

    if obstacle == "forced promotion":
        await is_promoted()
    await target.start(1)

    if obstacle == "none":
        await pair.target.json("aquifer link promote old --clients-stopped")
        assert await read_committed(pair.bootstrap, "t") == [b"c"]
        assert await WireProducer(pair.ours().port, "").offset("billing", "t") == 1
    elif obstacle == "forced promotion":
        await eventually(is_promoted, interval_s=0.2)
    else:
        await pair.until_blocked("", "has lost records")
    assert ((await target.topics())["t"].topic_id == before) == (obstacle != "none")


async def test_offsets_from_a_leader_of_another_cluster_do_not_count(linked_pair):
    """As when a source advertises an address that leads elsewhere. ListOffsets names a topic only by name."""
    pair, target = linked_pair, linked_pair.target
    await pair.create()
    theirs = ("127.0.0.1", pair.theirs().port)
    source = Source(Login({}), [theirs], pair.source.any.view.cluster_id, 30)
    await target.json("aquifer topics create t")
    await target.produce("t", [b"0"])
    try:
        [partition] = (await source.topics(["t"]))["t"].partitions
        misled = partition._replace(leader=("127.0.0.1", pair.ours().port), leader_epoch=-1)

        assert "is of cluster" in str((await source.logs([misled]))[misled])
    finally:
        await source.close()


async def test_a_report_on_an_earlier_definition_is_dropped(linked_pair, monkeypatch):
    await linked_pair.create()
    await linked_pair.link()
    is_held, may_pass, stored = asyncio.Event(), asyncio.Event(), []
    sync, store_report = LinkRunner._sync, link_store.SqlLinkStore.store_report

    async def held_sync(runner):
        if runner._report and not is_held.is_set():
            runner._report.problem = "of the earlier definition"
            is_held.set()
            await may_pass.wait()
        await sync(runner)

    async def noted(store, run, report):
        stored.append(report.problem)
        await store_report(store, run, report)

    monkeypatch.setattr(LinkRunner, "_sync", held_sync)
    await is_held.wait()
    monkeypatch.setattr(link_store.SqlLinkStore, "store_report", noted)

    await linked_pair.target.json("aquifer link alter old --rate 1MiB/s")
    may_pass.set()

    await eventually(lambda: stored)
    assert stored[0] == ""


async def test_a_link_replaces_its_stand_in_at_the_limit_of_links(linked_pair, monkeypatch):
    pair, target = linked_pair, linked_pair.target
    monkeypatch.setattr(link_store, "LINKS", dataclasses.replace(link_store.LINKS, most=1))
    await pair.create()
    await pair.write(b"0")
    await pair.link()
    await pair.until_copied(1)
    await target.json(DELETE)
    await target.json("aquifer trash restore t")
    async with target.session() as session:
        await session.metadata.put_link(link=pb.Link(name="old"), without_source=True)

    await pair.link()

    await pair.write(b"1")
    await pair.until_copied(2)
    with pytest.raises(AquiferError, match="Delete one"):
        await target.json(f"aquifer link create other --source {pair.source.bootstrap} --topics u")
