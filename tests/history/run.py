"""Runs workloads through rounds of faults and checks their histories."""

# ruff: noqa: T201

import asyncio
from collections import ChainMap
from contextlib import ExitStack
from datetime import UTC, datetime

from history import failovers, faults, misconfigurations, stale_disks
from history.cluster import running_cluster
from history.traffic import Traffic

_EXAMPLES = 5
_FROM_FULL_ISRS = {
    faults.kill_all_and_wipe_one,
    stale_disks.restore_one_disk,
    stale_disks.elect_unclean,
    failovers.fail_over_to_lagging_standby,
    misconfigurations.duplicate_node_id,
    misconfigurations.skew_broker_clock,
}
"""With min.insync.replicas=2 one disk may be lost at a time, and a duplicate needs a live original."""


async def run_history(data_dir, workloads, rounds, lease_s):
    """Prints each round with its time, and returns the violations by topic (or "cluster") with a few examples each.

    The rounds end early if the cluster does not recover from one.
    """
    properties = ChainMap(*(workload.broker_properties for workload in workloads))
    coordinators = 2 if any(each.coordinated for each in workloads) else 0
    async with running_cluster(data_dir, properties, lease_s, coordinators) as cluster:
        traffic = cluster.traffic = Traffic(cluster, workloads)
        if coordinators:
            await cluster.until_coordinators_claim()
        await traffic.on_all(lambda workload: workload.create(cluster.bootstrap))
        with ExitStack() as clients:
            for workload in workloads:
                clients.enter_context(workload.running(cluster.bootstrap))
            await traffic.until_progress()
            try:
                await _inject(cluster, rounds)
            except* AssertionError as stuck:
                # The histories up to here often show the cause.
                cluster.report("did not recover", list(map(str, stuck.exceptions)))
                print(await cluster.describe(), flush=True)
            await traffic.on_all(lambda workload: workload.finish())
            found = await traffic.on_all(lambda workload: _checked(workload, cluster))
        if exited := cluster.unexpected_exits():
            cluster.report("exited by itself", exited)
    report = {each.topic: violations for each, violations in zip(workloads, found, strict=True)}
    report["cluster"] = cluster.violations
    print(f"Process logs are in {cluster.logs.resolve()}")
    return {
        subject: {key: examples[:_EXAMPLES] for key, examples in violations.items()}
        for subject, violations in report.items()
        if violations
    }


async def _inject(cluster, rounds):
    for injections in rounds:
        if any(each.fault in _FROM_FULL_ISRS for each in injections):
            await cluster.until_in_sync()
        print(f"{datetime.now(UTC):%H:%M:%S}", *injections, flush=True)
        async with asyncio.TaskGroup() as group:
            for injection in injections:
                group.create_task(injection.run(cluster))
        await cluster.traffic.until_progress()
        if exited := cluster.unexpected_exits():
            cluster.report("exited by itself", exited)
    await cluster.until_in_sync()
    await cluster.traffic.until_progress()


def _checked(workload, cluster):
    try:
        return workload.check(cluster)
    except AssertionError as error:
        return {(None, "unreadable"): [str(error)]}
