"""More and longer sequences of tests/differential/test_sequences.py."""

import pytest
from fixtures.apache_kafka.differential import SEED
from fixtures.apache_kafka.sequences.classic_group import ClassicGroup
from fixtures.apache_kafka.sequences.consumer_group import ConsumerGroup
from fixtures.apache_kafka.sequences.lockstep import compare_sequences
from fixtures.apache_kafka.sequences.log import ClassicLog, CoordinatedLog, DisklessLog, TieredLog
from fixtures.apache_kafka.sequences.share_group import ShareGroup

pytestmark = pytest.mark.timeout(3600)


@pytest.mark.parametrize("batch", range(5))
async def test_sequences_around_two_restarts(broker_pair, batch):
    kinds = {
        ClassicGroup: 20,
        ConsumerGroup: 6,
        ShareGroup: 4,
        ClassicLog: 5,
        TieredLog: 3,
        DisklessLog: 3,
        CoordinatedLog: 3,
    }
    await compare_sequences(broker_pair, kinds, seed=f"{SEED}-{batch}", steps=40, restarts=2)
