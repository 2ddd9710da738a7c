"""A short run of random operations on three brokers of Apache Kafka; tests/soak has the long one, with upgrades."""

import pytest
from history.apache.releases import Release
from history.apache.run import run_on_kafka
from history.apache.schedule import random_steps

# Its load is paced by the clock.
pytestmark = [pytest.mark.wide, pytest.mark.alone]

KINDS = {
    "add_partition",
    "delete_records",
    "disable_tiering",
    "empty_disk",
    "expire_by_age",
    "limit_size",
    "metadata_outage",
    "reassign",
    "rolling_restart",
}


@pytest.mark.timeout(900)
async def test_no_record_is_lost_or_skipped(tmp_path, kafka_installation, kafka_plugin):
    rounds = random_steps(4664, 13)
    assert {step.operation.__name__ for steps in rounds for step in steps} >= KINDS

    assert await run_on_kafka(tmp_path, [Release(kafka_installation, kafka_plugin)], rounds) == {}
