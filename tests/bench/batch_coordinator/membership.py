"""How soon 30 brokers learn that one has joined or left a cluster of 100,000 partitions, and
whether any loses its lease.

With AQUIFER_BENCH_RETURN=1, all leases then expire and all brokers return at once, which can take
minutes more.

The metadata service and PostgreSQL are real. The brokers are simulated by the product's lease and
watch. One of them decodes the topics and answers Metadata requests; the others skip the topics,
because real brokers would decode them on their own machines.
"""

import asyncio
import os
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from types import SimpleNamespace

import psutil
from aquifer_broker.cluster.id_claim import acquire_id
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.cluster.metadata_link import BrokerLease, ClusterWatch
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.handlers.metadata import MetadataHandler
from aquifer_broker.protocol.pacing import Pace
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_core.cluster_metadata.topology import Endpoint, NewTopic
from aquifer_core.errors import UnavailableError
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import FOREVER
from aquifer_rpc.cluster_parts import decoded_update
from aquifer_standalone.ports import hold_port
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.supervisor import Supervisor
from fixtures.broker.cluster_steps import STATELESS_FEATURES, new_process
from fixtures.metadata.process import free_addresses, running

BROKERS = 30
PARTITIONS = int(os.environ.get("AQUIFER_BENCH_PARTITIONS", "100000"))
TOPIC_PARTITIONS, TOPICS_PER_REQUEST = 100, 50
PATIENCE_S = 180.0
LISTENER = "PLAINTEXT"


class SimulatedBroker(GrpcClusterMetadata):
    """A stateless broker's lease and view, with counts of what it receives."""

    def __init__(self, channel, rack: str, *, decodes: bool = False) -> None:
        super().__init__(channel)
        self.view, self.rack, self.decodes = ClusterView(), rack, decodes
        self.broker_id = self.registrations = self.received_bytes = 0
        self.renewed_s, self.longest_gap_s = time.monotonic(), 0.0
        self.running, self.is_cut_off = AsyncExitStack(), False

    async def register(self) -> None:
        self.broker_id = await acquire_id(self.allocate_broker_id)
        endpoints = (Endpoint(listener=LISTENER, host="localhost", port=9092),)
        info = new_process(
            self.broker_id, rack=self.rack, features=STATELESS_FEATURES, endpoints=endpoints
        )
        lease = BrokerLease(self, info, on_registered=self._registered, on_superseded=lambda: None)
        await self.running.enter_async_context(lease)

    async def follow(self) -> None:
        await self.running.enter_async_context(
            ClusterWatch(self, self.view, on_replaced=lambda: None)
        )

    async def watch(self, from_version, *, on_part=None):
        changes = self._metadata.cluster_changes(from_version, deadline_s=FOREVER, on_part=on_part)
        async with aclosing(changes):
            async for message in changes:
                self.received_bytes += message.ByteSize()
                if not self.decodes and (kind := message.WhichOneof("change")):
                    getattr(message, kind).ClearField("topics")
                yield await decoded_update(message, on_part)

    async def heartbeat(self, broker_id, broker_epoch):
        if self.is_cut_off:
            raise UnavailableError("the benchmark has cut this broker off")
        lease_ms, now_s = await super().heartbeat(broker_id, broker_epoch), time.monotonic()
        self.longest_gap_s, self.renewed_s = max(self.longest_gap_s, now_s - self.renewed_s), now_s
        return lease_ms

    def _registered(self, _epoch: int) -> None:
        self.registrations += 1
        self.renewed_s = time.monotonic()


async def measure() -> AsyncIterator[dict[str, float]]:
    """Takes about a minute."""
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        postgres = EmbeddedPostgres(folder, hold_port())
        await stack.enter_async_context(Supervisor([postgres.spec()], data_dir=folder))
        [address] = free_addresses(1)
        service = await stack.enter_async_context(
            running(postgres.dsn, GRPC__LISTEN=address, LOG__LEVEL="error")
        )
        process, brokers = psutil.Process(service.process.pid), []

        async def new_broker() -> SimulatedBroker:
            channel = await stack.enter_async_context(connect(address))
            return SimulatedBroker(channel, "abc"[len(brokers) % 3], decodes=not brokers)

        async def timed(name: str, action: Callable[[], Awaitable[object]]) -> dict[str, float]:
            began_s, cpu_s = time.monotonic(), sum(process.cpu_times()[:2])
            received = sum(broker.received_bytes for broker in brokers)
            async with asyncio.timeout(PATIENCE_S):
                await action()
            received = sum(broker.received_bytes for broker in brokers) - received
            return {
                f"{name}_s": time.monotonic() - began_s,
                f"{name}_metadata_cpu_s": sum(process.cpu_times()[:2]) - cpu_s,
                f"{name}_kib_per_broker": received / BROKERS / 1024,
            }

        async def all_know(condition: Callable[[ClusterView], bool]) -> None:
            for view in (broker.view for broker in brokers):
                assert await view.wait_until(lambda view=view: condition(view), PATIENCE_S)

        try:
            for _ in range(BROKERS):
                brokers.append(await new_broker())
                await brokers[-1].register()
            await GrpcJournalStore(brokers[0]._channel).claim("coordinator", "127.0.0.1:1")
            yield await timed("creation", lambda: _create_topics(brokers[0]))
            yield await timed(
                "first_snapshots", lambda: asyncio.gather(*(broker.follow() for broker in brokers))
            )
            services = SimpleNamespace(view=brokers[0].view, config=SimpleNamespace(node_id=0))
            handler, extra = MetadataHandler(services, None), await new_broker()
            stack.push_async_callback(extra.running.aclose)
            yield {"first_metadata_response_cpu_ms": await _response_cpu_ms(handler)}
            yield {"cached_metadata_response_cpu_ms": await _response_cpu_ms(handler)}

            async def join() -> None:
                await extra.register()
                await all_know(lambda view: extra.broker_id in view.brokers)

            async def leave() -> None:
                await extra.running.aclose()
                await all_know(lambda view: extra.broker_id not in view.brokers)

            yield await timed("join", join)
            yield {"metadata_response_after_join_cpu_ms": await _response_cpu_ms(handler)}
            yield await timed("leave", leave)
            yield {
                "leases_lost": sum(broker.registrations - 1 for broker in brokers),
                "longest_renewal_gap_s": max(broker.longest_gap_s for broker in brokers),
                "metadata_mib": process.memory_info().rss / 2**20,
            }
            if not os.environ.get("AQUIFER_BENCH_RETURN"):
                return
            _cut_off(brokers, True)
            await all_know(lambda view: not view.live_brokers())
            _cut_off(brokers, False)
            yield await timed(
                "return_of_all", lambda: all_know(lambda view: len(view.live_brokers()) == BROKERS)
            )
            yield {"leases_lost_in_return": sum(broker.registrations - 2 for broker in brokers)}
        finally:
            # An orderly stop of every broker would move all partitions several times.
            service.process.kill()
            await asyncio.gather(*(broker.running.aclose() for broker in brokers))


def _cut_off(brokers: list[SimulatedBroker], is_cut_off: bool) -> None:
    for broker in brokers:
        broker.is_cut_off = is_cut_off


async def _create_topics(metadata: GrpcClusterMetadata) -> None:
    names = [f"topic-{number}" for number in range(PARTITIONS // TOPIC_PARTITIONS)]
    for first in range(0, len(names), TOPICS_PER_REQUEST):
        some = names[first : first + TOPICS_PER_REQUEST]
        results = await metadata.create_topics(
            [NewTopic(name=name, num_partitions=TOPIC_PARTITIONS) for name in some]
        )
        assert not any(result.reason for result in results), results[0].message


async def _response_cpu_ms(handler: MetadataHandler) -> float:
    """The CPU time of describing all topics to a client without a zone, which is the dearest kind."""
    call = SimpleNamespace(
        client=SimpleNamespace(listener=LISTENER),
        request=SimpleNamespace(client_id="bench"),
        body=SimpleNamespace(topics=None),
        version=12,
        allows_topic=None,
        pace=Pace.alone(),
    )
    began_s = time.thread_time()
    await handler(call)
    return (time.thread_time() - began_s) * 1000
