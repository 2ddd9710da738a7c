"""Runs workloads through rounds of faults and checks their histories."""

# ruff: noqa: T201

import asyncio
import time
from bisect import bisect_right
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
    """Prints what it finds, and returns the violations by topic (or "cluster") with a few examples each.

    The rounds end early if the cluster does not recover from one.
    """
    properties = ChainMap(*(workload.broker_properties for workload in workloads))
    journal = _Journal(workloads)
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
                await _inject(cluster, rounds, journal)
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
    journal.summarise(report)
    print(f"Process logs are in {cluster.logs.resolve()}")
    return {
        subject: {key: examples[:_EXAMPLES] for key, examples in violations.items()}
        for subject, violations in report.items()
        if violations
    }


async def _inject(cluster, rounds, journal):
    for injections in rounds:
        if any(each.fault in _FROM_FULL_ISRS for each in injections):
            await cluster.until_in_sync()
        journal.begin(injections)
        async with asyncio.TaskGroup() as group:
            for injection in injections:
                group.create_task(injection.run(cluster))
        await cluster.traffic.until_progress()
        if exited := cluster.unexpected_exits():
            cluster.report("exited by itself", exited)
    await cluster.until_in_sync()
    await cluster.traffic.until_progress()
    journal.end()


def _checked(workload, cluster):
    try:
        return workload.check(cluster)
    except AssertionError as error:
        return {(None, "unreadable"): [str(error)]}


class _Journal:
    """Prints rounds as they begin, and later relates offending records to them."""

    def __init__(self, workloads):
        self._workloads = {each.topic: each for each in workloads}
        self._started = time.monotonic()
        self._rounds = ["the time before the first round"]
        self._sent = []

    def begin(self, injections):
        # The time of day is for finding the round in the process logs.
        names = " ".join(map(str, injections))
        self._rounds.append(f"round {len(self._rounds)} at {datetime.now(UTC):%H:%M:%S}: {names}")
        self._sent.append(
            {
                topic: [history.sent for history in workload.histories]
                for topic, workload in self._workloads.items()
            }
        )
        print(f"{time.monotonic() - self._started:4.0f} s, {self._rounds[-1]}", flush=True)

    def end(self):
        print(f"{time.monotonic() - self._started:4.0f} s, checking", flush=True)

    def summarise(self, report):
        for kind, examples in report["cluster"].items():
            print(f"VIOLATION cluster: {kind}: {examples[:_EXAMPLES]}")
        for topic in self._workloads:
            for (number, kind), examples in report[topic].items():
                self._explain(topic, number, kind, examples)

    def _explain(self, topic, number, kind, examples):
        where = topic if number is None else f"{topic}-{number}"
        print(f"VIOLATION {where}: {kind}, {len(examples)} times: {examples[:_EXAMPLES]}")
        # Examples are (offset, value) records, the values of transactions, or something else.
        if kind in ("aborted read", "torn transaction"):
            values = examples
        else:
            values = [each[1] for each in examples if isinstance(each, tuple)]
        starts = [sent[topic][number or 0] for sent in self._sent]
        by_round = {}
        for value in values:
            by_round.setdefault(bisect_right(starts, value), []).append(value)
        for index, sent in sorted(by_round.items())[-_EXAMPLES:]:
            print(f"    values {min(sent)} to {max(sent)} were sent in {self._rounds[index]}")
        at_risk = self._workloads[topic].histories[number or 0].at_risk
        if values and at_risk:
            print(f"    disasters could destroy the values in {at_risk}")
