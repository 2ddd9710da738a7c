"""Holds a site to the rule: cheaply after each round, and thoroughly from time to time."""

import asyncio
import re
import shlex
import time
from collections import Counter

from fixtures.stack.read_replica import Served, command_of
from history.apache.applications import INPUT
from history.apache.cluster import EARLIEST, EARLIEST_LOCAL, LATEST, soon
from history.apache.rules import consumer_violations, judge_log_start
from history.apache.site import CONFIGS, SIZED

# ruff: noqa: T201

_EXAMPLES = 8
_DELETION_S = 20
"""After this time, the operator removes the segments that a deleted topic has left."""


class Checks:
    """`counts` says how much was checked."""

    def __init__(self, site):
        self.counts = Counter()
        self._site = site
        self._cluster = site.cluster

    async def after_round(self):
        """The cluster recovers, no log starts later than was allowed, and the running consumers
        have got the right records.
        """
        site = self._site
        site.end_round()
        await self._cluster.until_in_sync()
        await site.until_progress()
        await self._judge_history()
        self._report("exited by itself", self._cluster.unexpected_exits())
        for client in (site.applications, *site.consumers.values()):
            self._report("client error", client.errors)

    async def thoroughly(self):
        """Tiering and the consumers catch up, a new consumer reads everything, and the commands find nothing."""
        site, cluster = self._site, self._cluster
        token, promises = len(site.ledger.sent), site.ledger.promises()
        ends = {place: await cluster.until_offset(place, LATEST) for place in site.places()}
        for place, end in ends.items():
            await cluster.until_tiered(place, end)
        await site.until_consumed(site.places(), token)
        local_starts = {place: await self._until_cold(place) for place in ends if place[0] != SIZED}
        logs = await asyncio.to_thread(site.applications.read_all)
        await self._judge_history()
        served = [token for log in logs.values() for _, token in log]
        for kind, examples in site.ledger.violations(promises, served).items():
            self._report(kind, examples)
        for place, log in logs.items():
            self._judge_consumer("a new consumer", place, log)
        self.counts["records read by new consumers"] += len(served)
        self.counts["of them from the bucket"] += sum(
            offset < start for place, start in local_starts.items() for offset, _ in logs[place]
        )
        await soon(lambda: self._offsets_agree(ends))
        await self._until_healthy()
        for topic in CONFIGS.keys() - {INPUT}:
            await site.succeeds("scrub", topic, "--bootstrap", cluster.bootstrap)

    async def _judge_history(self):
        site, cluster = self._site, self._cluster
        # What a consumer has passed over was deleted before, so the log starts that are read afterwards cover it.
        received = {
            (name, place): consumer.received[place][:]
            for name, consumer in site.consumers.items()
            for place in site.places()
        }
        for place in site.applications.places():
            start = await cluster.until_offset(place, EARLIEST)
            allowance, size = site.allowances[place], 0
            if place[0] == SIZED:
                size = await soon(lambda place=place: cluster.stored_bytes(place))
            if early := judge_log_start(site.ledger, site.tokens(place), allowance, start, size):
                example = f"{place} starts at {start} with {size} bytes, against {allowance}"
                self._report("deleted early", [f"{len(early)} records: {example}"])
        for (name, place), records in received.items():
            self._judge_consumer(name, place, records)

    def _judge_consumer(self, name, place, records):
        site = self._site
        current = [record for record in records if record[1] >= site.first_tokens[place[0]]]
        for kind, examples in consumer_violations(site.ledger, site.tokens(place), current).items():
            self._report(f"{name}: {kind}", [(place, *example) for example in examples])

    async def _until_cold(self, place):
        """Waits until a partition's first records are only in the bucket, and returns its local log start."""

        async def local_start():
            start, local = [
                await self._cluster.until_offset(place, bound)
                for bound in (EARLIEST, EARLIEST_LOCAL)
            ]
            assert local > start, f"{place} keeps its copied segments from {local} on"
            return local

        return await soon(local_start)

    async def _offsets_agree(self, ends):
        """The plugin's reports and the replica have Kafka's log starts, and the reports have reached these log ends."""
        cluster = self._cluster
        rows = (await cluster.aquifer("partitions", "list")).document["partitions"]
        reported = {(row["topic"], row["partition"]): row for row in rows if row["log_end_offset"]}
        for place, end in ends.items():
            start, row = await cluster.until_offset(place, EARLIEST), reported[place]
            assert row["log_start_offset"] == start, f"{place} starts at {start}: {row}"
            assert row["log_end_offset"] >= end, f"{place} has reached {end}: {row}"
            copy = await Served(cluster.replica.bootstrap, *place).offset(EARLIEST)
            assert copy == start, f"{place} starts at {start}, but in the replica at {copy}"
        return True

    async def _until_healthy(self):
        cluster, patience = self._cluster, time.monotonic() + _DELETION_S

        async def is_healthy():
            status = await cluster.aquifer("status", "--bootstrap", cluster.bootstrap)
            findings = status.document["findings"]
            left = [finding for finding in findings if finding["code"] == "segments_left"]
            for finding in left if time.monotonic() > patience else ():
                print(f"      segments_left: {finding['cause']}", flush=True)
                self.counts["remedies for segments_left"] += 1
                command = re.search(r"`aquifer ([^`]+)`", finding["remedy"])[1]
                await cluster.aquifer(*shlex.split(command.replace("HOST:PORT", cluster.bootstrap)))
            assert not status.code, findings
            assert not left, left
            for other in (
                await cluster.aquifer("status"),
                await command_of(cluster.replica).run("status", "--json"),
            ):
                assert not other.code, other.document["findings"]
            return True

        await soon(is_healthy)

    def _report(self, kind, examples):
        if examples:
            self._cluster.report(kind, [f"{len(examples)} times", *examples[:_EXAMPLES]])
