"""A read replica goes on serving what was restored from the trash beside Apache Kafka."""

import pytest
from simulation.report import needs_linux, simulate

pytestmark = [needs_linux, pytest.mark.timeout(600)]

STEPS = {
    "whole segments after a rebuild": "delete_segment restore loses_database",
    "a part of a segment after a rollback": "delete_record restore database_rolls_back",
    "after the cluster is forgotten": "delete_segment restore is_forgotten",
    "beyond offsets that were never tiered": "delete_all_records change_leader delete_segment restore",
}


@pytest.mark.parametrize("case", STEPS)
def test_restored_records_are_served(case, tmp_path):
    steps = ",".join(f"kafka_{each}" for each in STEPS[case].split())
    report = simulate(tmp_path, f"kafka/kafka_still_local/{steps}")
    assert report.reached["command trash restore"]
    assert [each["violations"] for each in report.runs] == [[]]
