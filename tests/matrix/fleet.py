"""Runs all clients through events, with one process for each library.

A driver gets the bootstrap address as its last argument, and exits when its input ends. Lines have fields between tabs.

    in   producer | transactional | consumer, NAME, TOPIC, CLIENT_ID, RACK
    in   send, NAME, PARTITION, VALUE
    out  acked | read | error, NAME, VALUE, TEXT

An error is what the library hands to the application, not what it logs. Drivers keep the default settings, except that
producers choose partitions and ask for acknowledgements, and new groups start at the earliest offset.
"""

import asyncio
import itertools
import os
import subprocess
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

from confluent_kafka import Consumer as KafkaConsumer
from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.polling import eventually
from matrix.clients import PARTITIONS, Client, Producer, clients_of

DEADLINE_S = 90
"""Longer than the clients' request and session timeouts. Twice this is shorter than their periodic metadata refresh."""
_POLL_S = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How one client fared in one event. It has stalled if a partition was still `behind` at the deadline."""

    event: str
    client: Client
    pause_s: float
    errors: Counter
    behind: list[int]


class Fleet:
    """Busy producers send a record every `interval_s`, to each partition in turn. Quiet ones write only after an event."""

    def __init__(self, libraries, interval_s):
        self.outcomes = []
        self.clients = {library.name: clients_of(library) for library in libraries}
        self._interval_s = interval_s
        self._inputs = {}
        self._stalled = set()

    @property
    def topics(self):
        return sorted({each.topic for clients in self.clients.values() for each in clients})

    @property
    def producers(self):
        return [each for each in self._inputs if isinstance(each, Producer)]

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
        await self._until(lambda: not any(c.behind(started_s) for c in self._watched()))
        for client in self._inputs:
            since_s = ended_s if isinstance(client, Producer) else started_s
            outcome = Outcome(
                event=name,
                client=client,
                pause_s=client.longest_pause_s(started_s),
                errors=Counter(client.errors),
                behind=sorted(client.behind(since_s)),
            )
            client.errors.clear()
            self.outcomes.append(outcome)
            if outcome.behind:
                self._stalled.add(client)

    async def lost_records(self, bootstrap):
        """The acknowledged records that a new consumer does not find."""
        acked = {record.value for each in self.producers for record in each.acked()}
        return sorted(acked - await asyncio.to_thread(_all_values, bootstrap, self.topics))

    @asynccontextmanager
    async def driver(self, library, bootstrap, log_file):
        with log_file.open("wb") as log:
            process = await asyncio.create_subprocess_exec(
                *library.argv,
                bootstrap,
                env=os.environ | library.environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                # Linux divides CPU time among sessions, and each server has its own.
                start_new_session=True,
            )
        clients = self.clients[library.name]
        listening = asyncio.create_task(_listen(process.stdout, clients))
        try:
            for client in clients:
                self._inputs[client] = process.stdin
                self._tell(client, *client.command)
            yield
            assert process.returncode is None, f"{library.name} exited; see {log_file}"
        finally:
            if process.returncode is None:
                process.kill()
            await listening
            await process.communicate(b"")

    def _watched(self):
        """A client that has stalled once does not hold up later events."""
        return [each for each in self._inputs if each not in self._stalled]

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
            self._tell(producer, "send", producer.name, str(partition), record.value)

    def _tell(self, client, *fields):
        self._inputs[client].write("\t".join(fields).encode() + b"\n")


@asynccontextmanager
async def running_fleet(libraries, bootstrap, log_dir, *, topic_config, interval_s=0.5):
    """Creates the topics and starts the clients, whose start is the first event."""
    fleet = Fleet(libraries, interval_s)
    await _create(bootstrap, fleet.topics, topic_config)
    async with AsyncExitStack() as running:
        for each in libraries:
            driver = fleet.driver(each, bootstrap, log_dir / f"{each.name}.log")
            await running.enter_async_context(driver)
        await fleet.go_through("start", lambda: asyncio.sleep(0), under_load=False)
        yield fleet


async def _listen(output, clients):
    by_name = {each.name: each for each in clients}
    async for line in output:
        if line.endswith(b"\n"):
            kind, name, value, text = line.decode().removesuffix("\n").split("\t")
            by_name[name].hear(kind, value, text)


async def _create(bootstrap, topics, config):
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    new = [NewTopic(each, len(PARTITIONS), config=config) for each in topics]
    await asyncio.gather(*map(asyncio.wrap_future, admin.create_topics(new).values()))

    async def all_have_leaders():
        found = (await asyncio.to_thread(admin.list_topics, timeout=DEADLINE_S)).topics
        return all(found[name].partitions[n].leader >= 0 for name in topics for n in PARTITIONS)

    await eventually(all_have_leaders, DEADLINE_S)


def _all_values(bootstrap, topics):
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
