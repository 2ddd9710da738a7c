"""Random operations on three brokers of Apache Kafka, from the oldest release to the newest.

`history.soak` describes the variables that change the schedule.
"""

import os

import pytest
from history.apache.releases import upgrade_path
from history.apache.run import run_on_kafka
from history.apache.schedule import KINDS, random_steps
from history.soak import CHOSEN, SEED, keep_logs

OPERATIONS = int(os.environ.get("AQUIFER_SOAK_FAULTS", "100"))


@pytest.mark.timeout(1200 + 60 * OPERATIONS)
async def test_three_kafka_brokers_lose_nothing(tmp_path, capsys, kafka_plugin):
    keep_logs("apache-kafka", tmp_path)
    releases = await upgrade_path(kafka_plugin)
    rounds = random_steps(SEED, OPERATIONS, CHOSEN or KINDS, upgrades=len(releases) - 1)
    with capsys.disabled():
        assert await run_on_kafka(tmp_path, releases, rounds) == {}
