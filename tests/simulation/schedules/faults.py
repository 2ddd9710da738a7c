"""Delays and losses of single kinds of messages, which are finer than the world's cuts."""

import asyncio
from contextlib import aclosing

from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_broker.diskless.store import PatientStore
from aquifer_broker.peers.client import _Lane
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.errors import AquiferError, UnavailableError

from simulation.machine.bucket import Store
from simulation.machine.world import world

METADATA, STORE = "metadata", "store"
_DEADLINE_S = 1.5


def _own_id():
    """Returns the id of the running broker, or None in any other process."""
    role, _, number = world.running.name.partition("-")
    return int(number) if role == "broker" else None


class Faults:
    """Stands between the brokers and what they call. It changes their clients for the whole run.

    Probes and heartbeats pass, so a broker takes a held message for a slow one, not for a cut.

    Attributes:
        held: Pairs of a sender and a receiver, whose messages wait. Each is a broker's id,
            `METADATA` or `STORE`. Towards `METADATA` these are ISR changes and replica reports, and
            from there also the watch.
        dropped: The kinds of requests between brokers that vanish.
        fenced: The brokers that can neither renew a lease nor get one.
        put_delays_s: The delays of the next uploads of WAL files, in order.
        damaged: By WAL file, a function that turns a position and the bytes there into what a
            broker reads.
        messages: The kind and the receiver of each request between brokers that is not Kafka's.
        fetches: The followers' Fetch requests.
        uploads: The bytes of the batches in each WAL file that was stored.
        reads: The WAL file of each download.
    """

    def __init__(self):
        self.held, self.dropped, self.fenced = set(), set(), set()
        self.put_delays_s, self.damaged = [], {}
        self.messages, self.fetches, self.uploads, self.reads = [], [], {}, []
        self._deliveries = set()
        Store.max_latency_s = 0  # The way to the store takes its time, as any other does.
        for owner, name, stand_in in (
            (_Lane, "request", self._kafka_request),
            (_Lane, "call", self._peer_request),
            (GrpcClusterMetadata, "change_isrs", self._metadata_request),
            (GrpcClusterMetadata, "report_replicas", self._metadata_request),
            (GrpcClusterMetadata, "heartbeat", self._lease_request),
            (GrpcClusterMetadata, "register_broker", self._lease_request),
            (GrpcClusterMetadata, "watch", self._watch),
            (PatientStore, "put", self._put),
            (PatientStore, "read", self._read),
        ):
            _intercept(owner, name, stand_in)

    async def _travel(self, sender, receiver):
        await asyncio.sleep(world.chance.uniform(0, 0.03))
        while (sender, receiver) in self.held:
            await asyncio.sleep(world.chance.uniform(0.1, 0.5))

    async def _exchange(self, receiver, send):
        """Makes a request that outlives its caller's deadline, so that its own retry can overtake it."""
        sender = _own_id()

        async def deliver():
            await self._travel(sender, receiver)
            try:
                response = await send()
            except AquiferError as error:
                return error
            await self._travel(receiver, sender)
            return response

        delivery = asyncio.create_task(deliver())
        self._deliveries.add(delivery)
        delivery.add_done_callback(self._deliveries.discard)
        await asyncio.wait([delivery], timeout=_DEADLINE_S)
        outcome = delivery.result() if delivery.done() else UnavailableError("no response")
        if isinstance(outcome, AquiferError):
            raise outcome
        return outcome

    async def _kafka_request(self, send, lane, api_key, _version, request):
        if api_key is ApiKey.FETCH:
            self.fetches.append(request)
        return await self._exchange(lane._broker_id, send)

    async def _peer_request(self, send, lane, kind, _payload):
        self.messages.append((kind, lane._broker_id))
        if kind in self.dropped:
            return memoryview(b"")
        return await self._exchange(lane._broker_id, send)

    async def _metadata_request(self, send, *_):
        return await self._exchange(METADATA, send)

    async def _lease_request(self, send, *_):
        if _own_id() in self.fenced:
            raise UnavailableError("no response")
        return await send()

    async def _watch(self, begin, *_):
        async with aclosing(begin()) as updates:
            async for update in updates:
                await self._travel(METADATA, _own_id())
                yield update

    async def _put(self, send, _store, file, sections):
        await asyncio.sleep(self.put_delays_s.pop(0) if self.put_delays_s else 0)
        await self._travel(_own_id(), STORE)
        await send()
        self.uploads[file] = b"".join(batch for each in sections for batch in each.batches)

    async def _read(self, send, _store, file, position, _size):
        self.reads.append(file)
        data = await send()
        return self.damaged[file](position, bytes(data)) if file in self.damaged else data


def _intercept(owner, name, stand_in):
    """Replaces a method. The stand-in gets a function that makes the real call, and its arguments."""
    real = getattr(owner, name)

    def intercepted(*arguments, **options):
        return stand_in(lambda: real(*arguments, **options), *arguments)

    setattr(owner, name, intercepted)
