"""Runs rounds of operations, and checks the rule after each."""

import asyncio
import itertools
import random
import time
from collections import Counter
from contextlib import AsyncExitStack
from datetime import UTC, datetime

from aquifer_standalone.life import ProcessFailedError
from aquifer_standalone.stack import STATELESS
from fixtures.polling import eventually
from history.cluster import LEASE_S, RECOVERY_S, running_cluster
from history.operations.actions import (
    add_convertible_topic,
    add_shard,
    convert,
    finish_conversion,
    stall_uploads,
    trim,
)
from history.operations.applications import AGE_MS, INPUT, RESULTS
from history.operations.backfills import backfill, check_replica, start_replica, stop_replica
from history.operations.disasters import roll_new_shard_back
from history.operations.moves import start_old_cluster
from history.operations.remedies import Operator
from history.operations.site import KEEP_ALL, SHAPES, Site

# ruff: noqa: T201

_BROKERS = {
    "auto.create.topics.enable": "false",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "5000",
    "diskless.segment.ms": "60000",
    # As in Kafka, a leader expires producers by their records' timestamps.
    "producer.id.expiration.ms": str(2 * AGE_MS),
}
# Listing the bucket more often would take a third of a core.
_MANAGER = {
    "AQUIFER_MANAGER_TASK_INTERVAL_MS": "2000",
    "AQUIFER_MANAGER_WAL_INTERVAL_MS": "5000",
    "AQUIFER_MANAGER_WAL_SCAN_INTERVAL_MS": "30000",
}
_EXAMPLES = 8


async def run_operations(data_dir, shape, rounds, lease_s=LEASE_S, shards=1):
    """Prints what happens, and returns the violations of the first round that has any, with a few examples each.

    The cluster has `shards` once the rounds have added theirs.
    """
    adding = (add_shard, roll_new_shard_back)
    first_shards = shards - sum(step.operation in adding for steps in rounds for step in steps)
    disks, stateless = SHAPES[shape]
    files = {
        number + 1: KEEP_ALL | dict(STATELESS if number >= disks else {})
        for number in range(disks + stateless)
    }
    started, done = time.monotonic(), Counter()
    async with (
        running_cluster(
            data_dir,
            _BROKERS,
            lease_s,
            coordinators=max(2, shards),
            brokers=files,
            manager=_MANAGER,
            store_proxy=any(step.operation is stall_uploads for steps in rounds for step in steps),
        ) as cluster,
        AsyncExitStack() as running,
    ):
        site = Site(cluster, shape)
        await running.enter_async_context(site.running)
        operator = Operator(site)
        await cluster.until_coordinators_claim()
        for topic in site.topics:
            await site.create(topic)
        while await cluster.shard_count() < first_shards:
            await add_shard(site)
        with site.applications:
            await site.until_in_manifest(topic)
            await _until_tiering(site, await site.tiered_until())
            for steps, number in zip(rounds, itertools.cycle(files)):
                done.update(each.operation.__name__ for each in steps)
                print(
                    f"{done.total():4}  {datetime.now(UTC):%X}  {' '.join(map(str, steps))}",
                    flush=True,
                )
                try:
                    await _carry_out(site, steps)
                    await operator.until_healthy()
                    if any(each.operation is convert for each in steps):
                        await finish_conversion(site)
                    await _check(site, number)
                    for each in steps:
                        if each.operation is backfill:
                            await check_replica(site, each.seed)
                    await trim(site)
                except* (AssertionError, ProcessFailedError) as stuck:
                    cluster.report("did not recover", list(map(str, stuck.exceptions)))
                    print(await cluster.describe(), flush=True)
                if cluster.violations:
                    break
    plain, attempts = site.ledger.promises()
    print(
        f"{shape}: {done.total()} operations in {time.monotonic() - started:.0f} s: {dict(done.most_common())}"
    )
    print(
        f"{len(plain)} acknowledged records and {len(attempts)} transactions; remedies: {dict(operator.followed)}"
    )
    print(f"Violations: {len(cluster.violations)}. Process logs are in {cluster.logs.resolve()}")
    return cluster.violations


async def _carry_out(site, steps):
    for each in steps:
        if each.operation is convert:
            await add_convertible_topic(site, random.Random(each.seed))
        elif each.operation is backfill:
            await start_replica(site)
        elif each.target == "link":
            await start_old_cluster(site)
    async with asyncio.TaskGroup() as group:
        for each in steps:
            if each.target != "database":
                group.create_task(each.run(site))
    for each in steps:
        if each.target == "database":
            await stop_replica(site)
            await each.run(site)


async def _check(site, number):
    """Replaces a broker with an empty one, and reads everything in its zone."""
    cluster, tiered = site.cluster, await site.tiered_until()
    await cluster.until_in_sync()
    await cluster.replace_brokers(number)
    await cluster.until_in_sync()
    await site.until_progress()
    promises = site.ledger.promises()
    served = await asyncio.to_thread(site.applications.read, f"zone-{number}")
    found = site.ledger.violations(promises, served) | {
        "exited by itself": cluster.unexpected_exits(),
        "client error": site.applications.errors,
    }
    for kind, examples in found.items():
        if examples:
            cluster.report(kind, [f"{len(examples)} times", *examples[:_EXAMPLES]])
    await _until_tiering(site, tiered)


async def _until_tiering(site, before):
    async def advanced():
        now = await site.cluster.tiered_until()
        stuck = [
            (topic, number)
            for topic, ends in before.items()
            for number, end in enumerate(ends)
            if topic in site.topics.keys() - {INPUT, RESULTS} and now[topic][number] == end
        ]
        assert not stuck, f"{stuck} are not being tiered"
        return True

    await eventually(advanced, timeout_s=RECOVERY_S, interval_s=0.5)
