"""Runs rounds of operations, and checks the rule after each."""

import asyncio
import time
from collections import Counter
from contextlib import ExitStack
from datetime import datetime

from aquifer_standalone.life import ProcessFailedError
from history.apache.checks import Checks
from history.apache.cluster import running_cluster
from history.apache.site import CONFIGS, Site

# ruff: noqa: T201

_THOROUGH_ROUNDS = 6


async def run_on_kafka(data_dir, releases, rounds):
    """Prints what happens, and returns the violations of the first round that has any, with a few examples each.

    The brokers start with the first of the `releases`, and each upgrade installs the next.
    """
    started, done = time.monotonic(), Counter()
    async with running_cluster(data_dir, releases[0]) as cluster:
        site = Site(cluster, releases[1:])
        checks = Checks(site)
        await asyncio.gather(*map(site.create, CONFIGS))
        with ExitStack() as clients:
            for client in (site.applications, *site.consumers.values()):
                clients.enter_context(client)
            try:
                await _timed("first records", site.until_consumed(site.places(), 0))
                for number, steps in enumerate(rounds, 1):
                    done.update(step.operation.__name__ for step in steps)
                    _say(
                        f"round {number}, up to operation {done.total()}: {' '.join(map(str, steps))}"
                    )
                    async with asyncio.TaskGroup() as group:
                        for step in steps:
                            group.create_task(_timed(step, step.run(site)))
                    await _timed("check", checks.after_round())
                    is_due = number % _THOROUGH_ROUNDS == 0 or number == len(rounds)
                    if is_due and not cluster.violations:
                        await _timed("thorough check", checks.thoroughly())
                    if cluster.violations:
                        break
            except* (AssertionError, ProcessFailedError) as stuck:
                cluster.report("did not recover", list(map(str, stuck.exceptions)))
    plain, attempts = site.ledger.promises()
    for name, consumer in site.consumers.items():
        checks.counts[f"records read by {name}"] = sum(map(len, consumer.received.values()))
    print(
        f"{done.total()} operations in {time.monotonic() - started:.0f} s: {dict(done.most_common())}"
    )
    print(
        f"{len(plain)} acknowledged records and {len(attempts)} transactions; {dict(checks.counts)}"
    )
    print(f"Violations: {len(cluster.violations)}. Process logs are in {cluster.logs.resolve()}")
    return cluster.violations


async def _timed(name, work):
    started = time.monotonic()
    await work
    _say(f"  {name}: {time.monotonic() - started:.1f} s")


def _say(text):
    """Prints with the local time, which Kafka's logs have too."""
    print(f"{datetime.now().astimezone():%X}  {text}", flush=True)
