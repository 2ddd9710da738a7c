"""Patroni fails over ten times under exactly-once load, and nobody touches Aquifer or the poolers."""

import asyncio
import threading
import time
from contextlib import AsyncExitStack, closing, suppress
from dataclasses import replace

import pytest
from aquifer_admin.commands.status import status
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_standalone.backends import Backends, Database
from aquifer_standalone.stack import STATELESS
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.metadata.patroni import running_patroni
from fixtures.metadata.pgbouncer import pgbouncer
from fixtures.metadata.standbys import port_of, sql
from fixtures.polling import eventually
from fixtures.stack.suite import quick_settings, running_suite
from psycopg.conninfo import make_conninfo

pytestmark = [pytest.mark.wide, pytest.mark.alone, pytest.mark.timeout(1800)]

FAILOVERS = 10
WAIT_S = 180
CALL_S = 30
COORDINATED = {"diskless.enable": "true", "retention.ms": "-1"}


class Load:
    """One thread writes numbers to `input`, and another copies them to `output` in transactions.

    Attributes:
        offsets: The acknowledged offset of each number, or its error.
        copied: The last position in `input` whose commit was acknowledged.
        rewinds: The positions that a restarted copier was given although a later one was acknowledged.
    """

    def __init__(self, bootstrap):
        self._client = {"bootstrap.servers": bootstrap, "log_level": 0}
        self.stop_writing, self.stop_copying = threading.Event(), threading.Event()
        self.sent, self.offsets, self.copied, self.rewinds = 0, {}, 0, []

    def create_topics(self):
        admin = AdminClient(self._client)
        topics = [NewTopic(name, 1, config=COORDINATED) for name in ("input", "output")]
        for created in admin.create_topics(topics).values():
            created.result(CALL_S)

    def write(self):
        def note(error, message):
            self.offsets[int(message.value())] = error or message.offset()

        producer = Producer(self._client | {"enable.idempotence": True, "message.timeout.ms": 0})
        while not self.stop_writing.wait(0.02):
            producer.produce("input", b"%d" % self.sent, partition=0, on_delivery=note)
            self.sent += 1
            producer.poll(0)
        producer.flush(WAIT_S)

    def copy(self):
        """Starts afresh after any error, as an application's supervisor would."""
        while not self.stop_copying.is_set():
            with suppress(KafkaException), closing(self._consumer("copier")) as consumer:
                self._copy_until_error(consumer)
            self.stop_copying.wait(0.5)

    def read(self, topic):
        """Returns the offset and the number of each committed record."""
        records, deadline_s = [], time.monotonic() + WAIT_S
        with closing(self._consumer("reader", **{"enable.partition.eof": True})) as consumer:
            consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
            while time.monotonic() < deadline_s:
                if (message := consumer.poll(1)) is None:
                    continue
                if error := message.error():
                    assert error.name() == "_PARTITION_EOF"
                    return records
                records.append((message.offset(), int(message.value())))
        raise AssertionError(f"{topic} could not be read to its end")

    def _consumer(self, group, **settings):
        common = {"enable.auto.commit": False, "isolation.level": "read_committed"}
        return Consumer(self._client | common | settings | {"group.id": group})

    def _copy_until_error(self, consumer):
        producer = Producer(self._client | {"transactional.id": "copier"})
        producer.init_transactions(CALL_S)
        [committed] = consumer.committed([TopicPartition("input", 0)], CALL_S)
        if committed.error:
            raise KafkaException(committed.error)
        position = max(committed.offset, 0)
        if position < self.copied:
            self.rewinds.append(position)
        self.copied = position
        consumer.assign([TopicPartition("input", 0, position)])
        while not self.stop_copying.is_set():
            if messages := [each for each in consumer.consume(200, 0.2) if not each.error()]:
                producer.begin_transaction()
                for message in messages:
                    producer.produce("output", message.value(), partition=0)
                end = TopicPartition("input", 0, messages[-1].offset() + 1)
                group = consumer.consumer_group_metadata()
                producer.send_offsets_to_transaction([end], group, CALL_S)
                producer.commit_transaction(CALL_S)
                self.copied = end.offset


async def until_flowing(load):
    """Waits until a number that is sent from now on has been copied."""
    sent = load.sent
    await eventually(lambda: load.copied > sent, timeout_s=WAIT_S)


async def until_healthy(stack, standby):
    """Waits until `aquifer status` sees the standby, and has no finding on the database."""
    addresses = {role: (stack.address(role),) for role in ("metadata", "manager", "storage")}

    async def is_healthy():
        async with Session(ConnectionOptions(**addresses, timeout_s=CALL_S)) as session:
            document = (await status(session)).document
        assert [each for each in document["findings"] if each["subject"] == "database"] == []
        failover = f"A failover is safe only to {standby.name}."
        assert document["durability"] == {"basis": "standby", "failover": failover}
        assert document["ok"], document["findings"]
        return True

    await eventually(is_healthy, timeout_s=WAIT_S, interval_s=1)


async def fail_over(patroni, load, *, is_planned):
    """Returns the seconds until records flow again."""
    leader, standby = await patroni.settled()
    began_s = time.monotonic()
    await (patroni.switch_over(leader, standby) if is_planned else leader.lose_machine())
    await until_flowing(load)
    pause_s = time.monotonic() - began_s
    assert (await patroni.settled(without=leader))[0] is standby
    if not is_planned:
        await leader.process.start()
    return pause_s


@pytest.mark.parametrize("pooled", [False, True], ids=["direct", "pgbouncer"])
async def test_ten_failovers_change_no_record_or_offset(tmp_path, pooled):
    async with AsyncExitStack() as stack:
        patroni = await stack.enter_async_context(running_patroni(tmp_path))
        dsns = [member.dsn("aquifer") for member in patroni.members]
        for number, dsn in enumerate(dsns if pooled else ()):
            await eventually(lambda dsn=dsn: sql(dsn, "SELECT 1"))
            dsns[number] = stack.enter_context(pgbouncer(dsn, tmp_path / f"pooler{number}"))(dsn)
        hosts, ports = ",".join(["127.0.0.1"] * 3), ",".join(str(port_of(dsn)) for dsn in dsns)
        metadata = {
            "AQUIFER_METADATA_DATABASE__DSN": make_conninfo(dsns[0], host=hosts, port=ports)
        }
        settings = replace(
            quick_settings(tmp_path / "stack", coordinators=1, metadata=metadata, broker=STATELESS),
            backends=Backends(database=Database.EXISTING),
        )
        suite = stack.enter_context(running_suite(settings))
        load = Load(suite.bootstrap)
        load.create_topics()
        threads = [asyncio.create_task(asyncio.to_thread(job)) for job in (load.write, load.copy)]
        try:
            for number in range(1, FAILOVERS + 1):
                await until_healthy(suite.stack, (await patroni.settled())[1])
                await until_flowing(load)
                is_planned = number % 2 == 0
                pause_s = await fail_over(patroni, load, is_planned=is_planned)
                kind = "switchover" if is_planned else "kill"
                print(f"{number}. {kind}: {pause_s:.1f} s")  # noqa: T201
            load.stop_writing.set()
            await threads[0]
            await eventually(lambda: load.copied >= load.sent, timeout_s=WAIT_S)
        finally:
            load.stop_writing.set()
            load.stop_copying.set()
            await asyncio.gather(*threads)

        numbers = list(range(load.sent))
        assert load.offsets == {number: number for number in numbers}
        assert await asyncio.to_thread(load.read, "input") == list(enumerate(numbers))
        assert [number for _, number in await asyncio.to_thread(load.read, "output")] == numbers
        assert load.rewinds == []
        await until_healthy(suite.stack, (await patroni.settled())[1])
        assert not any(each.restarts for each in suite.stack.supervisor.status())
        print(f"{load.sent} records were written and copied exactly once.")  # noqa: T201
