"""Users who keep working while the network is cut, and measure their pauses."""

import asyncio
import itertools
from functools import partial

from fixtures.kafka_wire import KafkaWire

from simulation.cuts.rule import Work
from simulation.cuts.topology import zone_of
from simulation.machine.world import world
from simulation.model.ledger import Fate, token_of
from simulation.states import STATES
from simulation.users.application import Application
from simulation.users.client import Client
from simulation.users.producer import Producer

_CONNECT_S, _REQUEST_S = 0.25, 2.0
_COORDINATED = ("storage", "coordinator")


class ImpatientClient(Client):
    """A client with short time-outs, which knows nothing of the cut.

    It asks the broker that answered last for metadata.
    """

    max_backoff_s = 0.25

    def __init__(self, cluster, zone=None):
        super().__init__(cluster)
        self._zone, self._last = zone, None
        names = world.chance.sample(cluster.brokers, len(cluster.brokers))
        self._bootstrap = itertools.cycle([(cluster.hosts[each], 9092) for each in names])

    def _any_broker(self):
        return self._last or next(self._bootstrap)

    async def _connect(self, host, port):
        wire = KafkaWire(port, host=host, timeout_s=_REQUEST_S)
        wire.client_id += f",diskless_az={self._zone}" if self._zone else ""
        async with asyncio.timeout(_CONNECT_S):
            return await wire.__aenter__()

    async def _ask(self, address, api, version, values):
        try:
            response = await super()._ask(address, api, version, values)
        except OSError, EOFError:
            if self._last in (address, None):
                self._last = next(each for each in self._bootstrap if each != address)
            raise
        self._last = address
        return response


class User:
    """Repeats one step. A pause is the time that a step takes, with all its retries."""

    def __init__(self, name, work, step):
        self.name, self.work, self._step = name, work, step
        self._task = self._began_s = None
        self._longest_s = 0

    @property
    def waiting_s(self):
        return 0 if self._began_s is None else world.now_s - self._began_s

    def go_on(self):
        """Begins a step unless one is running. Raises what the last one has raised."""
        if self._task and self._task.done():
            self._task.result()
        if self._began_s is None:
            self._began_s, self._task = world.now_s, asyncio.create_task(self._take_step())

    def take_pause_s(self):
        """Returns the longest pause since the last call."""
        pause_s, self._longest_s = max(self._longest_s, self.waiting_s), 0
        self._began_s = self._began_s and world.now_s
        return pause_s

    def stop(self):
        self._task.cancel()

    async def _take_step(self):
        await self._step()
        self._longest_s, self._began_s = max(self._longest_s, self.waiting_s), None


def users_of(life):
    """Yields the users of each partition.

    A coordinated topic also gets an application, with its group and transactions.
    """
    cluster, state = life.site.cluster, STATES[life.history[0]]
    on_disks = state.has("disks")
    needs = ("storage",) if "diskless.enable" in state.configs else ()
    for number in range(len(life.log.topic.partitions)):
        name = f"{life.history[0]} {life.name}-{number}"
        zone = world.chance.choice([None, zone_of(cluster.brokers[number])])
        client = partial(ImpatientClient, cluster, zone)
        if state.has("segments"):
            work = Work(("storage", "manager"), on_disks)
            yield User(f"cold reads of {name}", work, partial(_read, client(), life, number, 0))
        if not state.has("tiered"):  # Its writes are those of a classic topic.
            step = partial(_write_and_read, Producer(client()), client(), life, number)
            work = Work(needs if on_disks else _COORDINATED, on_disks)
            yield User(f"records of {name}", work, step)
    if not on_disks:
        life.application = Application(ImpatientClient(cluster), life.name)
        yield User(f"the application of {life.name}", Work(_COORDINATED), partial(_process, life))


async def _write_and_read(producer, consumer, life, number):
    record = life.new_record(number)
    rows = [(record.key, record.token, ())]
    writing = asyncio.create_task(producer.send(life.log.topic, number, rows))
    try:
        # A consumer polls meanwhile, so its time-outs do not follow those of the producer.
        while not (await asyncio.wait([writing], timeout=1))[0]:
            last = max(each.offset for each in life.log.stored if each.partition == number)
            await consumer.read(life.log.topic, number, last, 1)
    finally:
        writing.cancel()
    record.offset, record.fate = writing.result(), Fate.STORED
    found = await _read(consumer, life, number, record.offset)
    assert token_of(found) == record.token, f"{found} is read in place of {record}"


async def _read(client, life, number, offset):
    while not (records := (await client.read(life.log.topic, number, offset, 1)).records):
        await asyncio.sleep(0.25)
    return records[0]


async def _process(life):
    while failure := await life.application.poll(None, max_records=100):
        world.note(f"the application of {life.name} fails with {failure!r}")
        await asyncio.sleep(0.1)
