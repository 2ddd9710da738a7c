"""Each rule of docs/internals/wal.md has a schedule that loses records without it, and none with it."""

import asyncio
from dataclasses import replace

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless import release
from aquifer_broker.diskless.leader_based import reports
from aquifer_broker.log.append import appender
from aquifer_broker.log.diskless.log import DisklessLog
from aquifer_broker.peers.messages import RequestKind
from aquifer_core.cluster_metadata import wal
from fixtures.broker.diskless_simulation import LostRecordsError, simulate_diskless
from fixtures.broker.logs import client_batch
from fixtures.broker.replication_simulation import METADATA

pytestmark = pytest.mark.wide

# Broker 1 can neither replicate nor change the ISR, and broker 2 cannot remove it.
ISOLATED = {(1, 2), (1, 3), (1, METADATA), (2, METADATA)}


async def late_commit(cluster):
    cluster.dropped.add(RequestKind.COMMIT_BATCHES)
    await cluster.send(3, client_batch())
    await asyncio.sleep(1)
    await cluster.collect()
    assert not cluster.store.files


async def late_commit_to_new_leader(cluster):
    await late_commit(cluster)
    await cluster.elect(2)


async def unreplicated_placeholder(cluster):
    cluster.held |= ISOLATED
    await cluster.write(1, client_batch(), acks_all=False)
    await cluster.collect()


async def former_leader_returns(cluster):
    await unreplicated_placeholder(cluster)
    await cluster.elect(2)
    await cluster.collect()
    await cluster.elect(1)


async def former_leader_wins_log_comparison(cluster):
    await unreplicated_placeholder(cluster)
    await cluster.crash(1)
    await cluster.metadata.expire(1)
    await asyncio.sleep(3)
    await cluster.collect()
    await cluster.crash(2)
    await cluster.crash(3)
    await cluster.start(2, 3, 1)


async def deposed_leader_reports(cluster):
    cluster.held.add((METADATA, 1))
    await cluster.elect(2)
    await cluster.write(2, client_batch())
    await cluster.collect()


async def log_start_is_forgotten(cluster):
    await cluster.write(1, client_batch())
    cluster.held |= ISOLATED
    await cluster.log(1).increase_log_start_offset(1)
    await asyncio.sleep(2)
    await cluster.collect()
    await cluster.elect(2)


async def tiering_leaves_a_gap(cluster):
    log = cluster.log(1)
    for _ in range(2):
        await cluster.write(1, client_batch())
        await log.roll_active()
    await cluster.copy(log, log.rolled_segments()[1])
    log.update_highest_offset_in_remote_storage(1)
    await asyncio.sleep(2)
    await cluster.collect()


def _floor_misses_broker_2(view, update, apply=ClusterView.apply):
    return apply(view, replace(update, wal_floor=-1) if view._incarnation == "disk-1" else update)


def _committed_references(log):
    return frozenset(
        file
        for each in log.segments
        for file in each.files[: each.number_of(log._state.high_watermark)]
    )


async def _trust_local_offsets(log, _metadata):
    log.diskless.release(max(log.log_start_offset, log.highest_offset_in_remote_storage + 1))


RULES = {
    "W1": (late_commit, appender, "check_above_floor", lambda *_: None),
    "W2": (late_commit_to_new_leader, ClusterView, "apply", _floor_misses_broker_2),
    "W3": (former_leader_returns, reports, "has_passed_barrier", lambda _: True),
    "W3-outside-isr": (
        former_leader_wins_log_comparison,
        reports,
        "has_passed_barrier",
        lambda partition: partition.is_epoch_established,
    ),
    "W4": (unreplicated_placeholder, DisklessLog, "references", _committed_references),
    "W5": (deposed_leader_reports, wal, "validated_floor", lambda _, floor, **__: floor),
    "W6-log-start": (log_start_is_forgotten, release, "refresh_release", _trust_local_offsets),
    "W6-coverage": (tiering_leaves_a_gap, release, "refresh_release", _trust_local_offsets),
}


@pytest.mark.parametrize("rule", RULES)
def test_rule_prevents_a_loss(tmp_path, monkeypatch, rule):
    """DL-9, DL-29, DL-39."""
    schedule, *mutation = RULES[rule]

    async def scenario(cluster):
        await cluster.open()
        await schedule(cluster)
        cluster.held.clear()
        cluster.dropped.clear()
        await asyncio.sleep(10)
        cluster.check_files()

    simulate_diskless(tmp_path / "with", scenario)
    monkeypatch.setattr(*mutation)
    with pytest.raises(LostRecordsError):
        simulate_diskless(tmp_path / "without", scenario)


def test_restored_database_does_not_lower_the_floor(tmp_path):
    async def scenario(cluster):
        await cluster.open()
        await late_commit(cluster)
        cluster.metadata.wal_epoch, cluster.metadata.wal_floor = 0, -1
        await cluster.elect(2)
        cluster.dropped.clear()
        await asyncio.sleep(5)
        await cluster.write(3, client_batch(value=b"new"))
        assert await cluster.values(2) == [b"new"]

    simulate_diskless(tmp_path, scenario)
