"""What `aquifer status` says about the load of coordinators, and about shards that only the bucket has."""

from types import SimpleNamespace

import pytest
from aquifer_admin.health import coordinators
from aquifer_admin.health.processes import State
from aquifer_core.journal.generations import start_of
from aquifer_core.journal.rounds import Head
from aquifer_core.journal.store import ShardInfo, Shards


@pytest.fixture
def status(monkeypatch):
    async def probe(_):
        return State.SERVING, None

    monkeypatch.setattr(coordinators, "probe", probe)

    async def check(addresses, *owned, older="", mirrored=(), head=0):
        """`owned` has each shard's owner and load."""
        rest = {"term": 1, "head": Head(head), "checkpoint_sequence": 0, "floor": 0}
        infos = tuple(
            ShardInfo(shard=shard, owner=owner, address=owner, load=load, **rest)
            for shard, (owner, load) in enumerate(owned)
        )
        described = SimpleNamespace(
            cluster_id="c",
            addresses=addresses,
            topics_without_log=(),
            impediments={},
            older_process=older,
        )

        async def given(value):
            return value

        def unless_silent(_, listing):
            listing.close()
            return given(dict(mirrored))

        metadata = SimpleNamespace(
            describe_coordinators=lambda: given(described),
            shards=lambda: given(Shards(cluster_id="c", wal_epoch=3, wal_floor=0, shards=infos)),
        )
        session = SimpleNamespace(metadata=metadata, broker=str)
        topic = SimpleNamespace(
            configs={"diskless.enable": "true", "diskless.mode": "coordinator"}, partitions=infos
        )
        watch = SimpleNamespace(session=session, unless_silent=unless_silent)
        return await coordinators.coordinator_status(watch, SimpleNamespace(topics=[topic]))

    return check


@pytest.mark.parametrize(
    ("addresses", "owned", "remedy"),
    [
        ("a", [("a", 0.4), ("a", 0.4)], "add a coordinator; up to 2 can share"),
        ("a", [("a", 0.8)], "cannot move to another coordinator. Add a coordinator, and then add"),
        ("ab", [("a", 0.8)], "cannot move to another coordinator. Add partitions"),
    ],
)
async def test_a_busy_coordinator_is_told_what_helps(status, addresses, owned, remedy):
    [finding] = (await status(addresses, *owned)).findings

    assert (finding.code, finding.is_error) == ("coordinator_busy", False)
    assert "80 %" in finding.cause
    assert remedy in finding.remedy


async def test_a_coordinator_without_a_shard_is_explained(status):
    assert not (await status("ab", ("a", 0.6), ("b", 0.6))).note
    assert "third coordinator" in (await status("ab", ("a", 0.6))).note
    assert "New topics and added partitions" in (await status("abc", ("a", 0))).note
    assert "while broker 2 is" in (await status("abc", ("a", 0), older="broker 2")).note


async def test_an_unowned_shard_concerns_only_its_partitions(status):
    found = await status("a", ("a", 0), ("", 0))

    assert [each.subject for each in found.findings_of({0, 1})] == ["shard 1 without coordinator"]
    assert not found.findings_of({0})


async def test_a_shard_that_only_the_bucket_has_fails_unless_a_rebuild_left_it_out(status):
    [finding] = (await status("a", ("a", 0), mirrored={1: 7})).findings
    assert (finding.code, finding.is_error) == ("database_outdated", True)
    assert not (await status("a", ("a", 0), mirrored={1: 7}, head=start_of(1).sequence)).findings
