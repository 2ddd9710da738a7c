"""What happens to the whole cluster.

A fault is `async fault(site, rng)`, and runs beside the topics' steps. A disaster is an async context manager around the last
seconds of those steps, which it cuts short. It returns when the operator has rebuilt the database and started every process.
"""

import asyncio
import shutil
import time
from contextlib import asynccontextmanager

from aquifer_standalone.process import ProcessState
from fixtures.faulty_s3 import Fault
from history.operations.disasters import until_recovery
from history.operations.lives.bucket import MANIFESTS, MIRROR, segments_in

# The mirror is normally within a second of an acknowledgement, and a write can wait for a coordinator.
_MIRROR_LAG_S = 5
_ARRIVAL = 0.65
RETENTION, KEEP_TOMBSTONES = "delete.retention.ms", "600000"


async def stop_a_broker(site, rng):
    """It stays down until the round ends. As in Kafka, its replicas must not fall behind by more than `delete.retention.ms`."""
    number = rng.choice(site.cluster.brokers)
    replicated = [
        each
        for each in site.topics.values()
        if each.info and len(each.info.partitions[0].replicas) > 1
    ]
    await asyncio.gather(*(each.alter({RETENTION: KEEP_TOMBSTONES}) for each in replicated))
    site.note(f"broker {number} is killed")
    await site.cluster.kill(f"broker-{number}")


async def crash_in_turn(site, _):
    """The brokers go on storing WAL files without a coordinator, and then die too."""
    brokers = _brokers(site)
    await site.cluster.kill("coordinator")
    await asyncio.sleep(3)
    await asyncio.gather(*map(site.cluster.kill, brokers))
    site.note("the coordinator and the brokers are killed")
    await start_all(site)


async def crash_manager(site, _):
    await site.cluster.kill("manager")
    await site.child("manager").start()


async def replace_disk(site, rng):
    """A partition without another in-sync replica may lose what is not tiered."""
    cluster, number = site.cluster, rng.choice(site.cluster.brokers)
    await cluster.kill(f"broker-{number}")
    site.note(f"broker {number} loses its disk")
    tiered = await site.tiered_until()
    await site.describe()
    for topic in site.topics.values():
        topic.lose_spare_copies()
        if topic.was_deleted and not topic.is_coordinated:
            topic.is_harmed = True
            for table in topic.tables:
                table.doubt(lambda _: True)
        if topic.is_coordinated or not topic.info:
            continue
        for each, table in zip(topic.info.partitions, topic.tables, strict=True):
            if number in each.replicas and not set(each.isr) - {number}:
                safe = tiered[topic.name][each.partition] * topic.is_tiered
                topic.is_harmed = True
                topic.note(f"partition {each.partition} keeps what is below {safe}")
                table.doubt(lambda entry, safe=safe: entry.offset >= safe or entry.is_deleted)
    shutil.rmtree(cluster.log_dir(number))
    await cluster.broker(number).start()


@asynccontextmanager
async def no_disaster(site, _):
    yield False


@asynccontextmanager
async def lose_database(site, _):
    yield True
    await _crash(site, time.time())
    await _rebuild(site)


@asynccontextmanager
async def lose_database_ahead_of_bucket(site, rng):
    """The store has refused the last cluster manifests, the last rounds of the journal's mirror, or both."""
    refused, since_s = rng.choice(([MANIFESTS], [MIRROR], *2 * [[MANIFESTS, MIRROR]])), time.time()
    site.note(f"the store refuses {refused}")
    for prefix in refused:
        site.cluster.store_proxy.fail("put_object", fault=Fault(status=503), key_part=prefix)
    yield True
    await _crash(site, since_s if MIRROR in refused else time.time())
    site.cluster.store_proxy.heal()
    await _rebuild(site)


@asynccontextmanager
async def lose_region(site, rng):
    """Only a replica of the bucket is left, which has seen some of the last writes and deletions. Each segment that is whole counts."""
    before, since_s = await asyncio.to_thread(site.bucket.objects), time.time()
    site.note("the bucket's replica begins to lag")
    yield True
    await _crash(site, since_s)
    after = await asyncio.to_thread(site.bucket.objects)
    late = [each for key, each in after.items() if key not in before and rng.random() > _ARRIVAL]
    deletions = rng.choice((0, _ARRIVAL))
    undeleted = [
        each
        for key, each in before.items()
        if key not in after and (key.startswith(MANIFESTS) or rng.random() >= deletions)
    ]
    for verb, change, objects in (
        ("lacks", site.bucket.remove, late),
        ("still has", site.bucket.put, undeleted),
    ):
        site.note(f"the replica {verb} {len(objects)} objects")
        for each in objects:
            await asyncio.to_thread(change, each)
            if topic := site.topics.get(each.key.partition("-")[0]):
                topic.note(f"the replica {verb} {each.key}")
    segments = segments_in(await asyncio.to_thread(site.bucket.objects))
    for topic in site.topics.values():
        is_stale = topic.has_stale_segments and not topic.is_coordinated
        counts = topic.is_tiered and not (is_stale or topic.was_deleted)
        safe = set().union(
            *(each.tokens for each in segments if counts and each.topic == topic.name)
        )
        topic.is_harmed, topic.lost_objects = True, []
        topic.lose_spare_copies()
        for table in topic.tables:
            table.doubt(lambda each, safe=safe: each.token not in safe or each.is_deleted)
    for number in site.cluster.brokers:
        shutil.rmtree(site.cluster.log_dir(number), ignore_errors=True)
    shutil.rmtree(site.cluster.settings.data_dir / "manager", ignore_errors=True)
    await _rebuild(site)


async def start_all(site):
    children = map(site.child, ("manager", "coordinator", *_brokers(site)))
    await asyncio.gather(
        *(each.start() for each in children if each.state is not ProcessState.READY)
    )


def _brokers(site):
    return [f"broker-{each}" for each in site.cluster.brokers]


async def _crash(site, unmirrored_s):
    """Every process dies, and the database is emptied."""
    cluster = site.cluster
    await asyncio.gather(*map(cluster.kill, ("manager", "coordinator", "storage", *_brokers(site))))
    await site.describe()
    await cluster.kill("metadata")
    site.note("the database is lost")
    for topic in site.topics.values():
        topic.note(f"at the loss: {topic.state}")
        for table in topic.tables:
            topic.may_lack_reasons |= bool(table.where(lambda each: each.is_deleted))
            # The outcome of a transaction may be lost.
            table.doubt(lambda each: each.is_transactional and each.time_s > unmirrored_s - 60)
            if topic.is_coordinated or not topic.info:
                table.let_move(unmirrored_s - _MIRROR_LAG_S)
    await site.child("postgres").stop()
    shutil.rmtree(cluster.postgres.root / "postgres")


def _note_reordering(topic, log):
    """Records may follow later ones only where the rebuild's report says so."""
    table = topic.tables[log["partition"]]
    for text in (*log.get("overtaken", ()), *log.get("overwriting", ())):
        bounds = list(map(int, text.split("-")))
        table.reordered.append(range(bounds[0], bounds[-1] + 1))
    if log["gaps"] and log["reordered_from"] is not None:
        appended = range(log["reordered_from"], log["next_offset"])
        (table.refilled if table.was_compacted else table.reordered).append(appended)
    if log["reordered_from"] is not None:
        topic.note(f"the rebuild reports {log}")


async def _rebuild(site):
    """Follows docs/operate/recovery.md."""
    for name in ("postgres", "metadata", "storage"):
        await site.child(name).start()
    await until_recovery(site, lambda state: not state.live_brokers)
    brokers = (f"--broker={each}" for each in site.disks)
    outcome = await site.succeeds("metadata", "rebuild", "--apply", *brokers, done_if='"applied"')
    report = outcome.document
    damage = report["damage"], (report["journal"] or {}).get("damage")
    for log in (report["journal"] or {}).get("partitions", ()):
        if topic := site.topics.get(log["topic"]):
            _note_reordering(topic, log)
    site.note(f"the rebuild exits with {outcome.code}: {str(damage)[:600]}")
    await start_all(site)
    await site.describe()
    for topic in site.topics.values():
        topic.note(f"after the rebuild: {topic.state}")
