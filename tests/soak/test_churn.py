"""Short-lived jobs and brokers leave no rows, objects, files or memory behind.

`AQUIFER_SOAK_JOBS` sets the number of jobs.

A job creates a topic, writes to it and to a lasting one with two idempotent producers and a
transactional one, reads it in a group, and deletes it. The cluster drains and is counted after the
first third of the jobs, and again after the rest.
"""

import asyncio
import os
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from functools import partial

import psutil
import psycopg
import pytest
from aquifer_standalone.stack import STATELESS
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.polling import eventually
from fixtures.stack.suite import quick_settings, running_suite

JOBS = int(os.environ.get("AQUIFER_SOAK_JOBS", "1000"))
AT_ONCE, LASTING_PARTITIONS, WAIT_S = 24, 4, 120
COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}
# The manager creates the second one when it resumes a deletion, and would keep its tombstones for a day.
LASTING = {"lasting": LASTING_PARTITIONS, "__remote_segments_to_be_deleted": 1}
BROKER = {
    "diskless.segment.ms": "4000",
    "group.initial.rebalance.delay.ms": "0",
    "log.retention.check.interval.ms": "3000",
    "offsets.retention.minutes": "1",
    "offsets.retention.check.interval.ms": "3000",
    "producer.id.expiration.ms": "10000",
    "transactional.id.expiration.ms": "30000",
    "transaction.remove.expired.transaction.cleanup.interval.ms": "3000",
}
MANAGER = {
    **{f"AQUIFER_MANAGER_{name}_INTERVAL_MS": "3000" for name in ("TASK", "WAL", "WAL_SCAN")},
    "AQUIFER_MANAGER_COPY_TIMEOUT_MS": "15000",
    "AQUIFER_MANAGER_COPY_ABANDONED_AFTER_MS": "20000",
}
METADATA = {
    "AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "3000",
    "AQUIFER_METADATA_REMOTE_LOG__UNDELETE_GRACE_S": "3",
    "AQUIFER_METADATA_REMOTE_LOG__PRUNE_INTERVAL_S": "3",
}
# The history lasts at least a day, so it is made older instead. A deletion stays recent until its log is released,
# which would otherwise wait for the hourly sweep.
AGE_HISTORY = """
UPDATE remote_log_segment_event SET timestamp_ms = 0 WHERE timestamp_ms > 0;
UPDATE remote_log_partition SET delete_event_timestamp_ms = 1 WHERE delete_state = 2 AND delete_event_timestamp_ms > 1
  AND topic_id NOT IN (SELECT topic_id FROM coordinated_log UNION SELECT topic_id FROM coordinated_chunk)
"""
DRAINED_ROWS = {
    "topic": len(LASTING),
    **dict.fromkeys(("remote_log_partition", "coordinated_log"), sum(LASTING.values())),
    **dict.fromkeys(("deleted_topic", "remote_log_segment", "coordinated_chunk"), 0),
}
EXPIRED_ROWS = dict.fromkeys(("group_offset", "group_state", "transaction_log"), 0)
# These hold the last minutes, or the last 32 epochs of each partition.
RECENT_ROWS = ("change_mark", "journal", "remote_log_epoch", "clock_skew", "process")
# Each WAL epoch adds a change that names nothing, up to 10,000 in all.
COUNTED = {"cluster_change": "broker_ids <> '{}' OR topic_ids || deleted_topic_ids <> '{}'"}
SLACK = {"rows": 20, "objects": 8, "files": 20, "threads": 16, "descriptors": 16, "MB": 25}

pytestmark = pytest.mark.timeout(900 + JOBS)


def administer(client, request, name, repeated):
    """Sends an admin request for one topic, and repeats it once if the client gave up before sending it.

    librdkafka waits in vain if the broker that was named as controller has left, as it does with Apache Kafka.
    Each attempt has its own client, because a broker answers a connection's requests one by one.
    """
    for may_repeat in (True, False):
        admin = AdminClient(client)
        error = request(admin)[name].exception(WAIT_S)
        if error is None:
            return
        if not (may_repeat and "waiting for controller" in str(error)):
            raise error
        repeated.append(f"{name}: {error}")


def run_job(client, name, repeated):
    topics = [NewTopic(name, 2, 1, config=COORDINATED)]
    administer(client, lambda admin: admin.create_topics(topics), name, repeated)
    for config in ({}, {}, {"transactional.id": name}):
        errors = []
        producer = Producer(client | {"enable.idempotence": True} | config)
        if config:
            producer.init_transactions(WAIT_S)
            producer.begin_transaction()
        for topic, partition in [(name, 0), *(("lasting", n) for n in range(LASTING_PARTITIONS))]:
            producer.produce(
                topic, bytes(500), partition=partition, on_delivery=partial(note_error, errors)
            )
        assert (producer.flush(WAIT_S), errors) == (0, [])
        if config:
            producer.commit_transaction(WAIT_S)
    group = {"group.id": name, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer(client | group)) as consumer:
        consumer.subscribe([name])
        assert [record.error() for record in consumer.consume(3, WAIT_S)] == [None] * 3
        offsets = [TopicPartition(name, 0, 3), TopicPartition("lasting", 0, 1)]
        consumer.commit(offsets=offsets, asynchronous=False)
    administer(client, lambda admin: admin.delete_topics([name]), name, repeated)


def note_error(errors, error, _record):
    if error:
        errors.append(error)


class Churn:
    def __init__(self, suite, database):
        self.suite, self.database = suite, database
        self.client = {"bootstrap.servers": suite.bootstrap, "log_level": 2}
        self.admin = AdminClient(self.client)
        self.repeated = []

    def run_jobs(self, numbers):
        """Runs jobs, while a third broker joins and leaves."""
        stack = self.suite.stack
        with ThreadPoolExecutor(AT_ONCE) as pool:
            jobs = [pool.submit(run_job, self.client, f"job-{n}", self.repeated) for n in numbers]
            for first in range(0, len(jobs), 100):
                broker = self.suite.run(stack.add_broker({"broker.rack": "a"}))
                jobs[min(first + 30, len(jobs) - 1)].exception()
                self.suite.run(stack.remove_broker(broker))
                jobs[min(first + 99, len(jobs) - 1)].exception()
        assert [repr(job.exception()) for job in jobs if job.exception()] == []

    async def drain(self, rows):
        """Waits until no table has more than the given rows, and the bucket and the manager's
        directory have no data.
        """

        def is_drained():
            self.database.execute(AGE_HISTORY)
            state = self.measure()
            assert not Counter({table: state["rows"][table] for table in rows}) - Counter(rows)
            assert state["objects"]["data"] <= 2
            assert state["files"]["manager"] <= 30
            return True

        try:
            await eventually(is_drained, 2 * WAIT_S, 2.0)
        except AssertionError as error:
            query = (
                "SELECT state, topic_id IN (SELECT topic_id FROM topic), count(*) FROM "
                "remote_log_segment GROUP BY 1, 2"
            )
            error.add_note(f"segments by state: {self.database.execute(query).fetchall()}")
            raise

    def measure(self):
        stack, sql = self.suite.stack, self.database.execute
        tables = [name for (name,) in sql("SELECT relname FROM pg_stat_user_tables").fetchall()]
        processes = {
            name: psutil.Process(pid)
            for name, pid in self.suite.pids().items()
            if pid and name not in ("postgres", "s3")
        }
        keys, root = stack.object_sizes(), stack.settings.data_dir
        return {
            "rows": Counter(
                {
                    name: sql(
                        f"SELECT count(*) FROM {name} WHERE {COUNTED.get(name, 'true')}"
                    ).fetchone()[0]
                    for name in tables
                }
            ),
            "objects": Counter(
                key.split("/")[1] if key.startswith("_") else "data" for key in keys
            ),
            "files": Counter(
                {
                    name: len(list((root / name).rglob("*")))
                    for name in ("manager", "scratch-1", "scratch-2")
                }
            ),
            "threads": Counter(
                {name: process.num_threads() for name, process in processes.items()}
            ),
            "descriptors": Counter(
                {name: process.num_fds() for name, process in processes.items()}
            ),
            "CPU s": Counter(
                {
                    name: round(sum(process.cpu_times()[:2]), 1)
                    for name, process in processes.items()
                }
            ),
            "MB": Counter(
                {name: process.memory_info().rss // 10**6 for name, process in processes.items()}
            ),
        }


async def test_churn_ends_with_flat_rows_objects_and_memory(tmp_path, capsys):
    settings = quick_settings(
        tmp_path,
        brokers=2,
        coordinators=1,
        broker={**STATELESS, **BROKER},
        manager=MANAGER,
        metadata=METADATA,
        coordinator={"AQUIFER_COORDINATOR_PRODUCER_ID_EXPIRATION_MS": "10000"},
    )
    zones = {1: {"broker.rack": "a"}, 2: {"broker.rack": "b"}}
    states = []
    with (
        running_suite(replace(settings, broker_overrides=zones)) as suite,
        psycopg.connect(suite.stack.postgres.dsn, autocommit=True) as database,
    ):
        churn = Churn(suite, database)
        config = COORDINATED | {"retention.ms": "10000", "file.delete.delay.ms": "1000"}
        lasting = [NewTopic(name, count, 1, config=config) for name, count in LASTING.items()]
        for creation in churn.admin.create_topics(lasting).values():
            creation.result(WAIT_S)
        for numbers, rows in (
            (range(JOBS // 3), DRAINED_ROWS),
            (range(JOBS // 3, JOBS), DRAINED_ROWS | EXPIRED_ROWS),
        ):
            started_s = time.monotonic()
            await asyncio.to_thread(churn.run_jobs, numbers)
            took_s = time.monotonic() - started_s
            await churn.drain(rows)
            states.append(churn.measure())
            with capsys.disabled():
                sys.stdout.write(
                    f"\n{len(numbers)} jobs in {took_s:.0f} s, drained after {time.monotonic() - started_s:.0f} s\n"
                )
                sys.stdout.write(f"  repeated requests: {churn.repeated}\n")
                for kind, counts in states[-1].items():
                    sys.stdout.write(f"  {kind}: {dict(+counts)}\n")
        assert not any(process.restarts for process in suite.stack.supervisor.status())

    first, last = states
    grown = {
        (kind, name): more
        for kind, slack in SLACK.items()
        for name, more in (last[kind] - first[kind]).items()
        if more > slack and name not in RECENT_ROWS
    }
    assert grown == {}
