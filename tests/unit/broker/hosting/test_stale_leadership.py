"""A partition is hosted with the current view, not the one from when its log started loading."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.components import Hosting
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_core.cluster_metadata.topology import ClusterUpdate, TopicInfo
from fixtures.broker.tiered_broker import tiered_topic
from fixtures.faults.held_disk import HeldCall
from kio.schema.errors import ErrorCode


@pytest.fixture
async def logs(tmp_path: Path) -> AsyncIterator[LogManager]:
    async with LogManager([tmp_path], broker_id=1, cluster_id="cluster") as made:
        yield made


def _update(view: ClusterView, *topics: TopicInfo, deleted: TopicInfo | None = None) -> None:
    view.apply(
        ClusterUpdate(
            version=view.version + 1,
            topics=topics,
            deleted_topic_ids=() if deleted is None else (deleted.topic_id,),
        )
    )


def _at_other_broker(topic: TopicInfo) -> TopicInfo:
    (first,) = topic.partitions
    return replace(topic, partitions=(replace(first, leader=2, leader_epoch=9),))


@pytest.mark.parametrize("change", ["another leader", "deleted"])
async def test_leadership_change_during_log_load_is_applied(
    logs: LogManager, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    """Other topics may be applied first, and may be slow."""
    view = ClusterView()
    hosting = Hosting(node_id=1, view=view, logs=logs, defaults=LogConfig())
    partitions = hosting.partitions
    changed, slow = tiered_topic("changed"), tiered_topic("slow")
    first = HeldCall(monkeypatch, "fsync", lambda path: "/changed-0/" in path)
    second = HeldCall(monkeypatch, "fsync", lambda path: "/slow-0/" in path)
    _update(view, changed, slow)
    async with hosting.reconciler.loop:
        await first.wait_reached()
        if change == "deleted":
            _update(view, deleted=changed)
        else:
            _update(view, _at_other_broker(changed))
        first.let_go()
        await second.wait_reached()

        answer = partitions.leader("changed", 0)
        second.let_go()

        assert answer in (ErrorCode.not_leader_or_follower, ErrorCode.unknown_topic_or_partition)
        assert await partitions.wait_settled(60)
        hosted = partitions.get("changed", 0)
        if change == "deleted":
            assert hosted is None
        else:
            assert hosted is not None
            assert (hosted.is_leader, hosted.leader_epoch) == (False, 9)
        assert not isinstance(partitions.leader("slow", 0), ErrorCode)
