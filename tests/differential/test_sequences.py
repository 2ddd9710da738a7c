"""Seeded sequences on groups and logs, around a restart of both brokers, compared with Apache Kafka."""

import pytest
from fixtures.apache_kafka.differential import SEED
from fixtures.apache_kafka.sequences.classic_group import ClassicGroup
from fixtures.apache_kafka.sequences.consumer_group import ConsumerGroup
from fixtures.apache_kafka.sequences.lockstep import compare_sequences
from fixtures.apache_kafka.sequences.log import ClassicLog, CoordinatedLog, DisklessLog, TieredLog
from fixtures.apache_kafka.sequences.share_group import ShareGroup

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
