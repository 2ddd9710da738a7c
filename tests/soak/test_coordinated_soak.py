"""Random faults under traffic on coordinated topics. `history.soak` describes the variables that change the schedule."""

import pytest
from aquifer_standalone.stack import STATELESS
from history.coordinated import coordinated_workloads
from history.schedule import COORDINATED_KINDS, STATELESS_KINDS
from history.soak import FAULTS, run_soak

pytestmark = pytest.mark.timeout(600 + 60 * FAULTS)


async def test_coordinated_topics_survive_every_fault_and_free_their_wal_files(tmp_path, capsys):
    """DL-58, DL-60, DL-64, DL-65, DL-66"""
    with capsys.disabled():
        found = await run_soak("coordinated", tmp_path, coordinated_workloads(), COORDINATED_KINDS)
    assert found == {}


async def test_shards_fail_separately_and_lose_nothing(tmp_path, capsys):
    """DL-58, DL-60, DL-66"""
    with capsys.disabled():
        found = await run_soak(
            "shards", tmp_path, coordinated_workloads(), COORDINATED_KINDS, FAULTS // 2, shards=3
        )
    assert found == {}


async def test_stateless_brokers_lose_nothing(tmp_path, capsys):
    """DL-66"""
    workloads = coordinated_workloads(broker_properties=dict(STATELESS))
    with capsys.disabled():
        found = await run_soak("stateless", tmp_path, workloads, STATELESS_KINDS, FAULTS // 4)
    assert found == {}
