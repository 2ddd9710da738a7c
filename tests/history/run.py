"""Runs workloads through rounds of faults and checks their histories."""

# ruff: noqa: T201

import asyncio
import time
from collections import ChainMap, Counter
from contextlib import ExitStack

from history.cluster import LEASE_S, running_cluster
from history.faults import DESTRUCTIVE, kill_all_and_wipe_one


async def run_history(data_dir, workloads, rounds, lease_s=LEASE_S):
    """Returns the violations by topic, with up to five examples each.

    Fails if a partition does not accept records again after a round, or a process exits by itself.
    """
    properties = ChainMap(*(workload.broker_properties for workload in workloads))
    injected = Counter()
    started = time.monotonic()

    async def on_all(call):
        return await asyncio.gather(*(asyncio.to_thread(call, each) for each in workloads))

    async with running_cluster(data_dir, properties, lease_s) as cluster:
        await on_all(lambda workload: workload.create(cluster.bootstrap))
        with ExitStack() as clients:
            for workload in workloads:
                clients.enter_context(workload.running(cluster.bootstrap))
            for injections in rounds:
                kills_all = any(each.fault is kill_all_and_wipe_one for each in injections)
                for workload in workloads:
                    workload.expect_full_restart(expected=kills_all)
                await on_all(lambda workload: workload.until_progress())
                if any(each.fault in DESTRUCTIVE for each in injections):
                    await cluster.until_in_sync()
                print(f"{time.monotonic() - started:4.0f} s:", *injections, flush=True)
                async with asyncio.TaskGroup() as group:
                    for injection in injections:
                        group.create_task(injection.run(cluster))
                injected.update(each.fault.__name__ for each in injections)
            await cluster.until_in_sync()
            await on_all(lambda workload: workload.until_progress())
            await on_all(lambda workload: workload.finish())
        found = await on_all(lambda workload: workload.check(cluster))
        crashed = [each.name for each in cluster.supervisor.status() if each.restarts]
    print(f"{injected.total()} faults in {time.monotonic() - started:.0f} s: {dict(injected)}")
    report = {}
    for workload, violations in zip(workloads, found, strict=True):
        acknowledged = sum(len(each.acknowledged) for each in workload.histories)
        consumed = sum(len(each.consumed) for each in workload.histories)
        counts = {key: len(examples) for key, examples in violations.items()}
        print(
            f"{workload.topic}: {acknowledged} acknowledged, {consumed} tailed, violations: {counts or 0}"
        )
        if violations:
            report[workload.topic] = {key: examples[:5] for key, examples in violations.items()}
    assert not crashed, f"{crashed} exited unexpectedly; logs are in {data_dir}"
    return report
