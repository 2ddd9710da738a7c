"""Merging and compaction on a whole cluster, with real clients."""

import random
import time

import pytest
from aquifer_client import GrpcRemoteLogMetadataManager, GrpcRemoteStorageManager
from aquifer_core.errors import UnavailableError
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.ids import KafkaUuid
from aquifer_manager.domain.rewrite import task
from aquifer_manager.domain.rewrite.inputs import Inputs
from aquifer_manager.domain.rewrite.replacer import Replacer
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from fixtures.clients.kafka_clients import CLIENT_DEADLINE_S, in_thread
from fixtures.polling import eventually
from fixtures.stack.rewritten_topic import BROKER, rewritten_topic

PAUSE, RESUME = (
    f"aquifer topics alter t {each}"
    for each in ("--set aquifer.expiration.paused=true", "--unset aquifer.expiration.paused")
)
COMPACT = ("cleanup.policy=compact", "max.compaction.lag.ms=1000", "delete.retention.ms=0")


async def write_history(cluster, rng, rolls, keys=6):
    """Plain records, tombstones, and two producers' transactions across rolls. Returns the last offset."""
    plain = await in_thread(cluster.producer)
    producers = [await in_thread(cluster.producer, f"tx-{rng.random()}") for _ in range(2)]
    is_open, now_ms = set(), int(time.time() * 1000)

    def record():
        value = None if rng.random() < 0.2 else b"v%d" % rng.getrandbits(40)
        return b"k%d" % rng.randrange(keys), value, now_ms - rng.randrange(500)

    async def end(producer):
        is_open.remove(producer)
        await in_thread(
            rng.choice([producer.commit_transaction, producer.abort_transaction]), CLIENT_DEADLINE_S
        )

    for _ in range(rolls):
        if (producer := rng.choice(producers)) not in is_open:
            is_open.add(producer)
            producer.begin_transaction()
        await cluster.send(producer, record(), record())
        if rng.random() < 0.5:
            await end(producer)
        await cluster.send(plain, record())
        await cluster.roll()
    for producer in list(is_open):
        await end(producer)

    async def is_stable():
        return (await cluster.everything())[-1][0] == last

    [last] = await cluster.send(plain, (b"last", b"", now_ms))
    await eventually(is_stable)
    await cluster.roll()
    await cluster.until_tiered(last)
    return last


def compacted(records):
    return sorted(
        each for each in {each[1]: each for each in records}.values() if each[2] is not None
    )


def table(records):
    return {each[1]: each[2] for each in compacted(records)}


@pytest.mark.wide
async def test_merged_segments_read_the_same(tmp_path, metadata_dsn, monkeypatch):
    async with rewritten_topic(
        tmp_path, metadata_dsn, monkeypatch, "aquifer.expiration.paused=true"
    ) as cluster:
        rng = random.Random(1)
        await write_history(cluster, rng, 6)
        await cluster.replace_stateless()
        last = await write_history(cluster, rng, 6)

        async def view():
            records = await cluster.everything("read_uncommitted")
            times = sorted({each[3] for each in records})[::4]
            middle = [await cluster.everything(offset=each) for each in (0, 7, last // 2)]
            return records, middle, await cluster.offsets_at(times)

        def stored_batches():
            return b"".join(each.read_bytes() for each in sorted(cluster.store.glob("t-*/0/*.log")))

        before, copies = await view(), await cluster.segments()
        batches = stored_batches()
        assert len({each[4] for each in before[0]}) > 1
        assert len(before[0]) > len(before[1][0])
        assert (await cluster.why())["reason"] == "REWRITE_BLOCKED"
        [cost] = (await cluster.json("aquifer cost t"))["topics"]
        assert cost["pending"]["unmerged_segments"] == len(copies)

        async def waits_for_the_brokers():
            why = await cluster.why()
            return why["reason"] == "REWRITE_BLOCKED" and "brokers disagree" in why["text"]

        await cluster.start_stateless(1, BROKER | {"log.retention.hours": "24"})
        await cluster.json(RESUME)
        await eventually(waits_for_the_brokers)
        await cluster.stop(1)
        [merged] = await cluster.until_settled(lambda listed: len(listed) == 1)
        assert (merged["start_offset"], merged["end_offset"]) == (0, last)
        assert not merged["compacted"]
        assert stored_batches() == batches
        await cluster.replace_stateless()
        assert await view() == before
        assert (await cluster.why())["reason"] == "REWRITE_NOT_DUE"
        await cluster.json("aquifer scrub t")

        admin = AdminClient(cluster._client())
        [deleted] = admin.delete_records([TopicPartition("t", 0, last)]).values()
        await in_thread(deleted.result, CLIENT_DEADLINE_S)
        await eventually(
            lambda: not cluster.objects_with(next(each[2] for each in before[0] if each[2]))
        )
        assert await cluster.everything() == before[0][-1:]


@pytest.mark.wide
async def test_a_merge_without_transactions_reads_only_the_outer_snapshots(
    tmp_path, metadata_dsn, monkeypatch
):
    read, at_end = [], Inputs.at_end
    monkeypatch.setattr(
        Inputs,
        "at_end",
        lambda own, stretch, kind: read.append(stretch.start) or at_end(own, stretch, kind),
    )
    async with rewritten_topic(tmp_path, metadata_dsn, monkeypatch) as cluster:
        producer = await in_thread(cluster.producer)
        for _ in range(8):
            await cluster.send(producer, (b"k", b"v", int(time.time() * 1000)))
            await cluster.roll()
        await cluster.until_settled(lambda listed: [each["end_offset"] for each in listed] == [7])
        assert set(read) == {0, 7}
        assert len(await cluster.everything()) == 8


@pytest.mark.wide
async def test_a_leader_based_topic_is_merged_and_refuses_compaction(
    tmp_path, metadata_dsn, monkeypatch
):
    async with rewritten_topic(
        tmp_path, metadata_dsn, monkeypatch, "aquifer.expiration.paused=true", mode="leader"
    ) as cluster:
        await write_history(cluster, random.Random(2), 9)
        before = await cluster.everything()
        await cluster.json(RESUME)
        await cluster.until_settled(lambda listed: len(listed) == 1)
        await cluster.stop(1)
        cluster.lose_disks(1)
        await cluster.start_broker(1, BROKER)
        await cluster.accept_lost_disks(1)
        assert await cluster.everything() == before
        refused = await cluster.run("aquifer topics alter t --set cleanup.policy=compact")
        assert "diskless.mode=coordinator" in refused.err + refused.out


@pytest.mark.wide
@pytest.mark.parametrize("buffer_bytes", [None, 128])
async def test_compaction_leaves_the_last_committed_value_of_each_key(
    tmp_path, metadata_dsn, monkeypatch, buffer_bytes
):
    """The small buffer takes three keys in a round."""
    if buffer_bytes:
        monkeypatch.setattr(
            "aquifer_manager.app.parts.RewriteParts",
            lambda **parts: task.RewriteParts(**parts | {"buffer_bytes": buffer_bytes}),
        )
    async with rewritten_topic(
        tmp_path, metadata_dsn, monkeypatch, "aquifer.expiration.paused=true", *COMPACT
    ) as cluster:
        last = await write_history(cluster, random.Random(3), 2 if buffer_bytes else 10, keys=12)
        written, committed = (
            await cluster.everything("read_uncommitted"),
            await cluster.everything(),
        )
        await cluster.json(RESUME)

        async def is_compacted():
            if table(now := await cluster.everything()) != table(committed):
                pytest.fail(f"{now} is not the table of {committed}")
            return now == await cluster.everything("read_uncommitted") == compacted(committed)

        await eventually(is_compacted)

        def has_only_last_markers(listed):
            """Each producer keeps its last one, and a commit stays while it has records."""
            batches = [
                each
                for path in cluster.store.glob("t-*/0/*.log")
                for each in iter_batches(path.read_bytes())
            ]
            with_records = sum(each.is_transactional and not each.is_control for each in batches)
            return (
                all(each["compacted"] for each in listed)
                and sum(each.is_control for each in batches) <= with_records + 2
            )

        await cluster.until_settled(has_only_last_markers)
        gone = {each[2] for each in written} - {each[2] for each in compacted(committed)} - {None}
        await eventually(lambda: not any(map(cluster.objects_with, gone)))
        producer = await in_thread(cluster.producer)
        assert await cluster.send(producer, (b"new", b"")) == [last + 1]
        await cluster.replace_stateless()
        assert await cluster.send(producer, (b"newer", b"")) == [last + 2]
        assert (await cluster.everything())[:-2] == compacted(committed)


@pytest.mark.wide
async def test_an_idle_partition_erases_a_key_and_keeps_its_tombstone_for_delete_retention(
    tmp_path, metadata_dsn, monkeypatch
):
    async with rewritten_topic(
        tmp_path, metadata_dsn, monkeypatch, *COMPACT[:2], "retention.ms=1"
    ) as cluster:
        await cluster.send(
            await in_thread(cluster.producer), (b"a", b"secret"), (b"b", b"kept"), (b"a", None)
        )
        await cluster.until_settled(
            lambda listed: listed[-1]["compacted"] and listed[-1]["end_offset"] == 2
        )
        await eventually(lambda: not cluster.objects_with(b"secret"))
        assert [each[:3] for each in await cluster.everything()] == [
            (1, b"b", b"kept"),
            (2, b"a", None),
        ]
        assert await cluster.why() is None
        await cluster.json("aquifer topics alter t --set cleanup.policy=compact,delete")
        await eventually(lambda: not cluster.stored_ids())


@pytest.mark.wide
async def test_an_erased_value_leaves_a_copy_without_a_manifest_once_expiration_resumes(
    tmp_path, metadata_dsn, monkeypatch
):
    async with rewritten_topic(
        tmp_path, metadata_dsn, monkeypatch, *COMPACT[:2], linked=True
    ) as cluster:
        await cluster.json(PAUSE)
        producer = await in_thread(cluster.producer)
        await cluster.send(producer, (b"a", b"secret"), (b"b", b"kept"))
        await cluster.until_tiered(1)
        log = cluster.objects_with(b"secret")[0]
        stray = log.with_name(f"{0:020}-{KafkaUuid.random()}.log")
        store = FilesystemObjectStore(cluster.store)
        await store.put(str(stray.relative_to(cluster.store)), log.read_bytes())
        await store.close()
        await cluster.send(producer, (b"a", None), (b"c", b"last"))
        await cluster.until_tiered(3)
        assert stray.exists()

        await cluster.json(RESUME)
        await eventually(lambda: not cluster.objects_with(b"secret"))
        assert table(await cluster.everything()) == {b"b": b"kept", b"c": b"last"}


@pytest.mark.wide
async def test_the_last_committed_record_outlasts_its_horizon_until_another_follows(
    tmp_path, metadata_dsn, monkeypatch
):
    async with rewritten_topic(tmp_path, metadata_dsn, monkeypatch, *COMPACT) as cluster:
        producer = await in_thread(cluster.producer, "x")

        async def transact(end, *records):
            producer.begin_transaction()
            for record in records:
                await cluster.send(producer, record)
            await in_thread(end, CLIENT_DEADLINE_S)

        async def has(*records):
            found = await cluster.everything("read_uncommitted")
            return [each[1:3] for each in found] == list(records)

        await transact(producer.commit_transaction, (b"a", None), (b"b", None))
        await transact(producer.abort_transaction, (b"c", b"aborted"))
        await eventually(lambda: has((b"b", None)))
        await cluster.until_settled(
            lambda listed: listed[-1]["compacted"] and listed[-1]["end_offset"] == 4
        )
        assert await has((b"b", None))
        await transact(producer.commit_transaction, (b"d", b"later"))
        await eventually(lambda: has((b"d", b"later")))


STEPS = {
    "begin": (GrpcRemoteLogMetadataManager, "begin_replacement"),
    "upload": (GrpcRemoteStorageManager, "describe_segment"),
    "commit": (GrpcRemoteLogMetadataManager, "commit_replacement"),
}


def fail_after(patch, step):
    """The step takes effect and its response is lost. Returns a list that grows each time."""
    owner, name = STEPS[step]
    real, calls = getattr(owner, name), []

    async def failing(*arguments, **options):
        calls.append(await real(*arguments, **options))
        raise UnavailableError("the response is lost")

    patch.setattr(owner, name, failing)
    return calls


async def nothing(*_):
    pass


@pytest.mark.wide
@pytest.mark.parametrize(
    ("step", "database"),
    [
        ("begin", "kept"),
        ("commit", "kept"),
        ("upload", "lost"),
        ("commit", "lost"),
        ("upload", "restored"),
        ("commit", "restored"),
    ],
)
async def test_a_rewrite_that_stops_at_any_step_loses_nothing_and_leaves_nothing(
    tmp_path, metadata_dsn, monkeypatch, step, database
):
    async with rewritten_topic(
        tmp_path, metadata_dsn, monkeypatch, "aquifer.expiration.paused=true", *COMPACT
    ) as cluster:
        await write_history(cluster, random.Random(4), 3)
        committed = await cluster.everything()
        await cluster.wait_for_manifest(lambda each: each["topics"])
        backup = await cluster.back_up()
        with monkeypatch.context() as patch:
            calls = fail_after(patch, step)
            if database != "kept":  # the manager dies instead of cleaning up
                patch.setattr(Replacer, "roll_back", nothing)
                patch.setattr(GrpcRemoteStorageManager, "delete_log_segment_data", unavailable)
            await cluster.json(RESUME)
            await eventually(lambda: calls)
            if database != "kept":
                await cluster.stop_all()
        if database != "kept":
            await (
                cluster.lose_database() if database == "lost" else cluster.restore_backup(backup)
            )
            rebuilt = await cluster.json("aquifer metadata rebuild --apply")
            assert (rebuilt["add"], rebuilt["superseded"], rebuilt["retire"] > 0) == (
                1,
                0,
                database == "lost",
            )
            await cluster.start_coordinator()
            await cluster.start_broker_again()
            assert table(await cluster.everything()) == table(committed)
            await cluster.json(RESUME)

        async def is_compacted():
            return await cluster.everything("read_uncommitted") == compacted(committed)

        await eventually(is_compacted)
        await cluster.until_settled(lambda listed: len(listed) == 1)


async def unavailable(*_):
    raise UnavailableError("injected")


@pytest.mark.wide
async def test_work_that_is_stuck_is_a_finding_and_a_damaged_segment_stops_only_its_own_merge(
    tmp_path, metadata_dsn, monkeypatch
):
    async with rewritten_topic(
        tmp_path, metadata_dsn, monkeypatch, "aquifer.expiration.paused=true", "retention.ms=-1"
    ) as cluster:
        producer, now_ms = await in_thread(cluster.producer), int(time.time() * 1000)
        for number in range(12):
            await cluster.send(producer, (b"k", b"v", now_ms - (number < 4) * 2 * 86_400_000))
            await cluster.roll()
        await cluster.until_tiered(11)
        next(cluster.store.glob("t-*/0/*001-*.log")).unlink()
        await cluster.json(RESUME)

        async def stuck():
            status = await cluster.json("aquifer status")
            return [each for each in status["findings"] if each["code"] == "rewrite_stuck"]

        [finding] = await eventually(stuck, interval_s=0.2)
        assert "aquifer why t" in finding["remedy"]
        assert (await cluster.why())["reason"] == "REWRITE_FAILING"

        async def is_rest_merged():
            finished = [
                each["start_offset"]
                for each in await cluster.segments()
                if each["state"] == "COPY_SEGMENT_FINISHED"
            ]
            assert finished == [0, 1, 2, 3, 4]
            return True

        await eventually(is_rest_merged, interval_s=0.2)
