"""Runs all clients through events, with one process for each library and one for each `Caller`."""

import asyncio
import itertools
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass

from confluent_kafka import Consumer as KafkaConsumer
from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.polling import eventually
from matrix.callers import Admin, Caller, Fault, Processor, callers_of
from matrix.clients import PARTITIONS, Client, Consumer, Producer, clients_of
from matrix.driver import Driver

DEADLINE_S = 90
"""Longer than the clients' request and session timeouts. Twice this is shorter than their periodic metadata refresh."""
_POLL_S = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How one client fared in one event. It has stalled if a partition or group was still `behind` at the deadline."""

    event: str
    client: Client
    pause_s: float
    errors: Counter
    faults: list[Fault]
    behind: list[int] | list[str]


class Fleet:
    """Busy producers send a record every `interval_s`, to each partition in turn.

    Quiet ones write only after an event.
    """

    def __init__(self, libraries, interval_s):
        self.outcomes = []
        self.clients = {library.name: clients_of(library) for library in libraries}
        for library in libraries:
            self.clients[library.name] += callers_of(library, self.clients[library.name])
        self._interval_s = interval_s
        self._drivers = {}
        self._stalled = set()

    @property
    def topics(self):
        return sorted({each.topic for clients in self.clients.values() for each in clients})

    @property
    def producers(self):
        return self._all(Producer)

    async def go_through(self, name, event, *, under_load=True):
        """Awaits `event()` under load, then until each client has caught up on every partition.

        Nothing is in flight at the end, so each pause and error belongs to one event.
        """
        started_s = time.monotonic()
        busy = [each for each in self.producers if under_load and each.pace == "busy"]
        load = asyncio.create_task(self._keep_sending(busy))
        try:
            await event()
            ended_s = time.monotonic()
            await self._until(lambda: self._write_everywhere(ended_s))
        finally:
            load.cancel()

        def behind(client):
            return client.behind(started_s if isinstance(client, Consumer) else ended_s)

        await self._until(lambda: not any(map(behind, self._watched())))
        for client in self._drivers:
            outcome = Outcome(
                event=name,
                client=client,
                pause_s=client.longest_pause_s(started_s),
                errors=Counter(client.errors),
                faults=client.take_faults() if isinstance(client, Caller) else [],
                behind=sorted(behind(client)),
            )
            client.errors.clear()
            self.outcomes.append(outcome)
            if outcome.behind:
                self._stalled.add(client)

    async def lost_records(self, bootstrap):
        """The acknowledged records that a new consumer does not find."""
        acked = {record.value for each in self.producers for record in each.acked()}
        return sorted(acked - await asyncio.to_thread(all_values, bootstrap, self.topics))

    async def wrong_offsets(self, bootstrap):
        """Where the offsets of a processor's group, now or as they were listed, disagree with its transactions."""
        processors, complaints = self._all(Processor), []
        visible = await asyncio.to_thread(all_values, bootstrap, {p.topic for p in processors})
        listings = [each for admin in self._all(Admin) for each in admin.listings]
        for processor in processors:
            own = [each.offsets for each in listings if each.group == processor.name]
            last = await asyncio.to_thread(_offsets, bootstrap, processor.name, processor.topic)
            complaints += processor.wrong_offsets(visible, own, last)
        return complaints

    @asynccontextmanager
    async def drivers(self, library, bootstrap, log_dir):
        clients = self.clients[library.name]
        callers = [each for each in clients if isinstance(each, Caller)]
        others = [each for each in clients if each not in callers]
        async with AsyncExitStack() as running:

            async def start(name, own):
                driver = Driver(library, own, bootstrap, log_dir / f"{name}.log")
                await driver.start()
                running.push_async_callback(driver.stop)
                self._drivers |= dict.fromkeys(own, driver)
                return driver

            shared = await start(library.name, others)
            for each in callers:
                calling = asyncio.create_task(keep_calling(each, await start(each.name, [each])))
                running.push_async_callback(_cancel, calling)
            yield
            assert shared.exit_code is None, f"{library.name} exited; see {shared.log_file}"

    def _all(self, kind):
        return [each for each in self._drivers if isinstance(each, kind)]

    def _watched(self):
        """A client that has stalled once does not hold up later events."""
        return [each for each in self._drivers if each not in self._stalled]

    def _write_everywhere(self, since_s):
        """Sends a record, again if one failed, to each partition without an acknowledgement since then."""
        for producer in self.producers:
            waiting = {each.partition for each in producer.unanswered()}
            self._send(producer, producer.unwritten_partitions(since_s) - waiting)
        watched = set(self._watched()).intersection(self.producers)
        return not any(each.unwritten_partitions(since_s) for each in watched)

    async def _until(self, is_done):
        """Gives up silently: the outcomes name the clients that are behind."""
        deadline_s = time.monotonic() + DEADLINE_S
        while not is_done() and time.monotonic() < deadline_s:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)

    async def _keep_sending(self, producers):
        for partition, producer in itertools.cycle(itertools.product(PARTITIONS, producers)):
            self._send(producer, [partition])
            await asyncio.sleep(self._interval_s / len(producers))

    def _send(self, producer, partitions):
        for partition in partitions:
            record = producer.new_record(partition)
            if not isinstance(producer, Processor):
                self._drivers[producer].tell("send", producer.name, str(partition), record.value)


@asynccontextmanager
async def running_fleet(libraries, bootstrap, log_dir, *, topic_config, interval_s=0.5):
    """Creates the topics and starts the clients, whose start is the first event."""
    fleet = Fleet(libraries, interval_s)
    await _create(bootstrap, fleet.topics, topic_config)
    async with AsyncExitStack() as running:
        for each in libraries:
            await running.enter_async_context(fleet.drivers(each, bootstrap, log_dir))
        await fleet.go_through("start", lambda: asyncio.sleep(0), under_load=False)
        yield fleet


async def keep_calling(caller, driver):
    """Gives the caller its commands, notes its faults, and replaces its process after each."""
    while True:
        if fault := caller.fault(driver.exit_code, time.monotonic()):
            caller.note(fault)
        if fault or caller.has_given_up:
            await driver.stop()
            caller.reset()
            await driver.start()
        elif command := caller.next_command():
            driver.tell(*command)
        await asyncio.sleep(_POLL_S)


async def _cancel(task):
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


async def _create(bootstrap, topics, config):
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    new = [NewTopic(each, len(PARTITIONS), config=config) for each in topics]
    await asyncio.gather(*map(asyncio.wrap_future, admin.create_topics(new).values()))

    async def all_have_leaders():
        found = (await asyncio.to_thread(admin.list_topics, timeout=DEADLINE_S)).topics
        return all(found[name].partitions[n].leader >= 0 for name in topics for n in PARTITIONS)

    await eventually(all_have_leaders, DEADLINE_S)


def _offsets(bootstrap, group, topic):
    """With its default of `read_committed`, the consumer waits for offsets that are pending."""
    config = {"bootstrap.servers": bootstrap, "group.id": group, "log_level": 0}
    with KafkaConsumer(config | {"enable.auto.commit": False}) as consumer:
        found = consumer.committed([TopicPartition(topic, n) for n in PARTITIONS], DEADLINE_S)
    assert not any(each.error for each in found), found
    return {each.partition: each.offset for each in found if each.offset >= 0}


def all_values(bootstrap, topics):
    config = {"bootstrap.servers": bootstrap, "group.id": "audit", "log_level": 0}
    unread = {(topic, partition) for topic in topics for partition in PARTITIONS}
    values = set()
    own = {"enable.partition.eof": True, "enable.auto.commit": False}
    with KafkaConsumer(config | own) as consumer:
        consumer.assign([TopicPartition(*each, 0) for each in unread])
        while unread:
            message = consumer.poll(DEADLINE_S)
            assert message is not None, f"cannot read {sorted(unread)}"
            if message.error() is None:
                values.add(message.value().decode())
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                unread.discard((message.topic(), message.partition()))
    return values
