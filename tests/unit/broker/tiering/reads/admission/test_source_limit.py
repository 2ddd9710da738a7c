"""Consumers of a read replica under the real limit of its source, on a virtual clock."""

import asyncio
from collections import Counter
from contextlib import suppress

import builders
import pytest
from aquifer.manager.v1.remote_log_manager_service_pb2 import FetchRequest
from aquifer_broker.tiering.reads.admission.admission import ReadAdmission
from aquifer_broker.tiering.reads.admission.budget import ReadBudget
from aquifer_broker.tiering.reads.fetch_paths import FetchedRecords
from aquifer_broker.tiering.reads.purgatory import RemoteReads
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch
from aquifer_broker.tiering.reads.stall_detection import StallDetector, WatchedFetchPath
from aquifer_core.errors import QuotaExceededError
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_core.segment import IsolationLevel
from aquifer_rpc.server.replica_limits import ReadReplicaLimits
from aquifer_rpc.settings import GrpcServerSettings
from fixtures.virtual_loop import run_virtually

FETCH = "/aquifer.manager.v1.RemoteLogManagerService/Fetch"
PLAN = FetchPlan(segment=None, fetch_offset=0, max_bytes=1)
BATCH = builders.record_batch(0, 1, 1000)
SIZE = len(BATCH)
SECONDS = 60
PER_FETCH = 50


class Replica:
    """A broker's reads, and a source that allows it some batches a second."""

    def __init__(self, batches_per_s):
        self.now_s = asyncio.get_running_loop().time
        settings = GrpcServerSettings(replica_max_bytes_per_second=int(batches_per_s * SIZE))
        self.limits = ReadReplicaLimits(settings, now_s=self.now_s)
        self.stalls = StallDetector(5.0, now_s=self.now_s)
        self.reads = RemoteReads(
            WatchedFetchPath(self, self.stalls),
            ReadAdmission(ReadBudget(max_reads=100, budget_bytes=256 * SIZE)),
            deadline_s=3.0,
            read_ahead_bytes=4 * SIZE,
        )
        self.sent, self.calls, self.received = Counter(), 0, Counter()

    async def fetch(self, request, deadline_s):
        self.calls += 1
        async with (
            self.limits.admitted(FETCH),
            self.limits.streaming(FETCH, FetchRequest(max_bytes=request.max_bytes)) as sending,
        ):
            await asyncio.sleep(0.05)
            offsets = range(request.fetch_offset, request.fetch_offset + request.max_bytes // SIZE)
            pieces = [offset.to_bytes(8) + BATCH[8:] for offset in offsets]
            await sending(b"".join(pieces))
            self.sent.update((request.topic_id_partition, offset) for offset in offsets)
            return FetchedRecords(plan=PLAN, pieces=pieces)

    async def consume(self, name, partitions, batches, seconds=SECONDS):
        """Fetches as librdkafka does: each request begins with the next partition."""
        offsets = {builders.topic_id_partition(name, number): 0 for number in range(partitions)}
        order = list(offsets)

        async def read(tip):
            request = RemoteFetch(
                topic_id_partition=tip,
                leader_epoch=0,
                fetch_offset=offsets[tip],
                max_bytes=batches * SIZE,
                min_one_batch=tip is order[0],
                isolation=IsolationLevel.READ_UNCOMMITTED,
                lineage=((0, 0),),
                local_log_start_offset=1 << 40,
            )
            with suppress(QuotaExceededError, TimeoutError):
                async with asyncio.timeout(0.5):
                    part = (await self.reads.read(request, name)).part
                self.received[name] += part.end_offset - offsets[tip]
                offsets[tip] = part.end_offset
            assert not self.stalls.is_stalled(tip)

        while self.now_s() < seconds:
            await asyncio.gather(*map(read, order[:PER_FETCH]), asyncio.sleep(0.01))
            order.append(order.pop(0))
        return list(offsets.values())


def run(batches_per_s, *consumers):
    async def main():
        replica = Replica(batches_per_s)
        ends = await asyncio.gather(*(replica.consume(*consumer) for consumer in consumers))
        await replica.reads.close()
        return replica, ends

    return run_virtually(main())


@pytest.mark.parametrize(("rate", "partitions"), [(1, 48), (0.2, 48), (1, 200), (20, 48), (2, 1)])
def test_a_consumer_gets_the_whole_rate_and_nothing_is_read_twice(rate, partitions):
    replica, _ = run(rate, ("orders", partitions, 1))
    allowed = rate * SECONDS
    assert 0.85 * allowed <= replica.received["orders"] <= allowed + rate + 2
    assert set(replica.sent.values()) == {1}
    assert replica.calls <= allowed + 4 * SECONDS + 100


def test_no_partition_starves():
    _, [ends] = run(2, ("orders", 48, 1))
    assert min(ends) >= 1


def test_consumers_share_the_rate_whatever_their_partitions_and_sizes():
    replica, _ = run(6, ("wide", 48, 1), ("narrow", 4, 1), ("large", 8, 4))
    share = 6 * SECONDS / 3
    assert all(0.8 * share < count < 1.2 * share for count in replica.received.values()), (
        replica.received
    )


def test_the_reads_of_a_consumer_that_has_left_use_nothing():
    replica, _ = run(1, ("gone", 40, 1, 2), ("stays", 4, 1))
    assert sum(tip.topic == "gone" for tip, _ in replica.sent) <= 6
