"""Seeded sequences on groups and logs, around a restart of both brokers, compared with Apache Kafka."""

import asyncio

import psycopg
import pytest
from fixtures.apache_kafka.differential import SEED
from fixtures.apache_kafka.sequences.classic_group import ClassicGroup
from fixtures.apache_kafka.sequences.consumer_group import ConsumerGroup
from fixtures.apache_kafka.sequences.lockstep import compare_sequences
from fixtures.apache_kafka.sequences.log import ClassicLog, CoordinatedLog, DisklessLog, TieredLog
from fixtures.apache_kafka.sequences.share_group import ShareGroup
from fixtures.polling import eventually

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group("differential")]


@pytest.mark.timeout(600)
async def test_sequences_around_a_restart(broker_pair):
    """One test for all kinds, because a restart costs more than the steps."""
    kinds = {
        ClassicGroup: 8,
        ConsumerGroup: 2,
        ShareGroup: 2,
        ClassicLog: 2,
        TieredLog: 1,
        DisklessLog: 1,
        CoordinatedLog: 1,
    }
    await compare_sequences(broker_pair, kinds, seed=SEED, steps=30, restarts=1)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("extra_records", [0, 1])
async def test_a_repeated_marker_excuses_only_its_own_offset(broker_pair, extra_records):
    def newest_row(producer):
        query = "SELECT phase, coordinator_epoch FROM transaction_log WHERE transactional_id = %s ORDER BY version DESC"
        with psycopg.connect(broker_pair.stack.postgres.dsn) as database:
            return database.execute(query, [producer.transactional_id]).fetchone()

    class SlowCommit(CoordinatedLog):
        """One transaction, which cannot complete on the broker node until the cluster manifest has fenced it."""

        def steps(self):
            return {self.commit if self.open else self.produce_transactional: 1}

        async def commit(self):
            producer = self.open.pop()
            if self.on_kafka:
                assert not await producer.end(commit=True)
            else:
                await self.commit_slowly(producer)
            await producer.until_state("CompleteCommit")
            await self._note_ends()

        async def commit_slowly(self, producer):
            [topic] = [each for each in self.topics if each.end]
            phase, epoch = newest_row(producer)
            # A manifest that waits for the mirror would delay the fence until the first marker has timed out.
            await eventually(broker_pair.journal_is_mirrored)
            with broker_pair.paused_coordinator():
                ending = asyncio.create_task(producer.end(commit=True))
                await eventually(lambda: newest_row(producer)[0] != phase)
                await self.probe.topic("changes-the-manifest")
                await eventually(lambda: newest_row(producer)[1] > epoch)
            await ending

            async def has_two_markers():
                return await self._end(topic, 0) == topic.end + 2

            await eventually(has_two_markers)
            for _ in range(extra_records):
                await self.probe.produce(None, topic.name, self._batch()[0])

    comparing = compare_sequences(
        broker_pair, {SlowCommit: 1}, seed=extra_records, steps=2, restarts=0
    )
    if extra_records:
        with pytest.raises(AssertionError, match=r"Kafka: +log ends.*\n +broker node: log ends"):
            await comparing
    else:
        assert await comparing == "SlowCommit-0-0"
