"""Runs rounds in which every topic takes some steps beside a fault and before a disaster, and checks all topics after each."""

import asyncio
import random
import time

from aquifer_standalone.life import ProcessFailedError
from aquifer_standalone.stack import STATELESS
from history.cluster import running_cluster
from history.operations.lives import steps, trash
from history.operations.lives.events import KEEP_TOMBSTONES, RETENTION, no_disaster, start_all
from history.operations.lives.remedies import Operator
from history.operations.lives.schedule import KINDS, random_events, random_step, random_topic
from history.operations.lives.site import Site
from history.operations.lives.topic import ERA_MS, ERAS
from history.operations.site import KEEP_ALL

# ruff: noqa: T201

SHAPES = {"disks": (2, 0), "mixed": (2, 1), "stateless": (0, 2)}
"""Brokers with disks, and without."""

_BROKERS = KEEP_ALL | {
    "auto.create.topics.enable": "false",
    "log.retention.check.interval.ms": "1000",
    "log.flush.offset.checkpoint.interval.ms": "500",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "2000",
    "producer.id.expiration.ms": str(2 * ERAS * ERA_MS),
}
_MANAGER = {
    "AQUIFER_MANAGER_MANIFEST_INTERVAL_MS": "2000",
    "AQUIFER_MANAGER_WAL_INTERVAL_MS": "5000",
    "AQUIFER_MANAGER_WAL_SCAN_INTERVAL_MS": "30000",
}
_LEASE_S = 8
_ROUNDS_OF_A_TOPIC = 3
_STEPS_OF_A_ROUND = 4
# The steps of a round begin over this time, and a disaster follows them. A fault begins in the first half.
_ROUND_S = 30


async def run_lives(data_dir, shape, seed, count, kinds=KINDS, *, topics=24):
    """Prints what happens, and the history of each topic that breaks a rule. Returns the violations by kind.

    It stops after the round that completes `count` operations; writes do not count. Odd seeds have a grace period for deletions.
    """
    disks, stateless = SHAPES[shape]
    # The first broker's cleaner is slow, so that replicas differ.
    files = {
        number: dict(STATELESS)
        if number > disks
        else {"log.cleaner.backoff.ms": "6000" if number == 1 else "500"}
        for number in range(1, disks + stateless + 1)
    }
    metadata = {
        "AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "30000",
        "AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S": str(3600 * (seed % 2)),
    }
    rng, started = random.Random(seed), time.monotonic()
    rounds = random_events(random.Random(rng.random()), kinds)
    async with running_cluster(
        data_dir,
        _BROKERS,
        _LEASE_S,
        1,
        brokers=files,
        manager=_MANAGER,
        metadata=metadata,
        store_proxy=True,
    ) as cluster:
        site = Site(cluster, has_trash=bool(seed % 2))
        operator = Operator(site)
        try:
            while site.done.total() < count:
                round_rng = random.Random(rng.random())
                await _populate(site, topics, round_rng)
                await _live(site, *next(rounds), round_rng, kinds)
                await _check(site, operator, round_rng, kinds)
        except* (AssertionError, ProcessFailedError) as stuck:
            cluster.report("did not recover", list(map(str, stuck.exceptions)))
            print(await cluster.describe(), flush=True)
        for topic in list(site.topics.values()):
            site.close(topic)
    print(
        f"{shape}, seed {seed}: {site.done.total()} operations in {time.monotonic() - started:.0f} s: {dict(site.done.most_common())}"
    )
    print(
        f"{site.created} topics and {site.acknowledged} acknowledged records; remedies: {dict(operator.followed)}"
    )
    print(
        f"Violations: {sum(map(len, cluster.violations.values()))}. Process logs are in {cluster.logs.resolve()}"
    )
    return cluster.violations


async def _populate(site, count, rng):
    """New topics get some records. Until a manifest has them, the loss of the database would take their settings."""
    new = [
        await site.create(*random_topic(rng, site.disks)) for _ in range(count - len(site.topics))
    ]
    if new:
        await site.until_in_manifest(new[-1].name)
    await site.describe()
    firsts = [rng.choice((steps.write, steps.trickle)) for _ in new]
    await asyncio.gather(
        *(step(topic, random.Random(rng.random())) for step, topic in zip(firsts, new, strict=True))
    )


async def _live(site, fault, disaster, rng, kinds):
    names = [each.__name__ for each in (fault, disaster) if each not in (None, no_disaster)]
    site.note(f"round after {site.done.total()} operations: {' '.join(names)}")
    site.done.update(names)

    lives = [
        asyncio.create_task(_take_steps(each, random.Random(rng.random()), kinds))
        for each in site.topics.values()
    ]
    try:
        await asyncio.sleep(rng.uniform(0.1, 0.3) * _ROUND_S)
        await asyncio.gather(asyncio.sleep(0.15 * _ROUND_S), *([fault(site, rng)] if fault else []))
        async with disaster(site, rng) as cuts_short:
            await asyncio.sleep(0.65 * _ROUND_S)
            transactions = [each.transaction for each in site.topics.values() if each.transaction]
            for each in (*lives, *transactions * cuts_short):
                each.cancel()
            await asyncio.wait(lives)
    finally:
        for each in lives:
            each.cancel()
        outcomes = await asyncio.gather(*lives, return_exceptions=True)
    for each in outcomes:
        if isinstance(each, Exception):
            raise each
    await start_all(site)


async def _take_steps(topic, rng, kinds):
    """A topic may get no records in a round."""
    is_idle = rng.random() < 0.3
    for _ in range(_STEPS_OF_A_ROUND):
        # A conversion takes a few seconds, and the next step should often meet it.
        await asyncio.sleep(
            rng.uniform(0, 3 if topic.is_converting else 2 * _ROUND_S / (_STEPS_OF_A_ROUND + 1))
        )
        await topic.site.describe()
        if topic.violations or not topic.info or not (step := random_step(topic, rng, kinds)):
            return
        topic.site.done[step.__name__] += 1
        topic.note(step.__name__)
        await step(topic, rng)
        if not is_idle and rng.random() < 0.7:
            await steps.write(topic, rng)
    while not is_idle:
        await asyncio.sleep(rng.uniform(2, 6))
        await steps.write(topic, rng)


async def _check(site, operator, rng, kinds):
    await asyncio.gather(
        *(each.transaction for each in site.topics.values() if each.transaction),
        return_exceptions=True,
    )
    for topic in [each for each in site.topics.values() if each.was_deleted]:
        await trash.restore_topic(topic)
        if not (topic.info or any(table.where(lambda e: e.is_promised) for table in topic.tables)):
            site.close(topic)
    await operator.until_healthy(rng)
    await operator.end_conversions(rng)
    await operator.until_healthy(rng)
    await site.cluster.until_in_sync()
    site.note("status passes")
    await asyncio.gather(*(each.check_all() for each in site.topics.values()))
    if trash.restore_segments.__name__ in kinds:
        await asyncio.gather(*map(trash.restore_segments, site.topics.values()))
    if exits := site.cluster.unexpected_exits():
        site.cluster.report("exited by itself", exits)
    for topic in list(site.topics.values()):
        topic.rounds, topic.was_deleted = topic.rounds + 1, False
        if topic.configs.get(RETENTION) == KEEP_TOMBSTONES:
            await topic.alter({RETENTION: "1000"})
        # Less can happen to a coordinated topic, so it makes room sooner.
        if (
            topic.violations
            or topic.rounds >= _ROUNDS_OF_A_TOPIC
            or (topic.is_coordinated and rng.random() < 0.5)
        ):
            await site.retire(topic)
