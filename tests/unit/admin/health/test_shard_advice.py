"""What `aquifer status` says about the load of coordinators, and about shards that only the bucket has."""

from dataclasses import replace
from itertools import repeat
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
    monkeypatch.setattr(coordinators, "LEASE_S", 0.003)
    monkeypatch.setattr(coordinators, "_CLAIM_POLL_S", 0.001)

    async def check(addresses, *owned, mirrored=(), head=0, at_first=()):
        """`owned` has each shard's owner and load.

        `at_first` has changes of the last shard, one for each of the first reads.
        """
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
        )

        async def given(value):
            return value

        def unless_silent(_, listing):
            listing.close()
            return given(dict(mirrored))

        changes = iter(at_first)

        async def shards():
            read = (*infos[:-1], replace(infos[-1], **next(changes, {})))
            return Shards(cluster_id="c", wal_epoch=3, wal_floor=0, shards=read)

        metadata = SimpleNamespace(describe_coordinators=lambda: given(described), shards=shards)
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
        ("a", [("a", 0.4), ("a", 0.4)], "add a coordinator, and more while this lasts; up to 2"),
        ("ab", [("a", 0.4), ("a", 0.4)], "evening out"),
        ("a", [("a", 0.8)], "or add a coordinator, then add partitions"),
        ("a", [("a", 0), ("a", 0.8)], "shard 1 cannot be split"),
        ("ab", [("a", 0.8)], "or add partitions"),
    ],
)
async def test_a_busy_coordinator_is_told_what_helps(status, addresses, owned, remedy):
    [finding] = (await status(addresses, *owned)).findings

    assert (finding.code, finding.is_error) == ("coordinator_busy", False)
    assert "80 %" in finding.cause
    assert remedy in finding.remedy


@pytest.mark.parametrize(
    "unclaimed",
    [{"owner": "", "address": "", "term": 0}, {"owner": ""}],
    ids=["new", "handed over"],
)
async def test_a_shard_fails_only_if_its_claim_does_not_come(status, unclaimed):
    owned = (("a", 0), ("b", 0))
    claimed = await status("ab", *owned, at_first=[unclaimed])
    assert (claimed.findings, claimed.shards[1].owner) == ([], "b")

    [finding] = (await status("ab", *owned, at_first=repeat(unclaimed))).findings
    assert (finding.subject, finding.is_error) == ("shard 1 without coordinator", True)


async def test_a_coordinator_without_a_shard_is_explained(status):
    assert not (await status("ab", ("a", 0.6), ("b", 0.6))).note
    assert "third coordinator" in (await status("ab", ("a", 0.6))).note
    assert "New topics and added partitions" in (await status("abc", ("a", 0))).note


async def test_an_unowned_shard_concerns_only_its_partitions(status):
    found = await status("a", ("a", 0), ("", 0))

    assert [each.subject for each in found.findings_of({0, 1})] == ["shard 1 without coordinator"]
    assert not found.findings_of({0})


async def test_a_shard_that_only_the_bucket_has_fails_unless_a_rebuild_left_it_out(status):
    [finding] = (await status("a", ("a", 0), mirrored={1: 7})).findings
    assert (finding.code, finding.is_error) == ("database_outdated", True)
    assert not (await status("a", ("a", 0), mirrored={1: 7}, head=start_of(1).sequence)).findings
