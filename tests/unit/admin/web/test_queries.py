"""How long a page waits for services that hang, by the size of the cluster, in virtual time."""

import asyncio

import pytest
from aquifer_admin.costs.extents import combine
from aquifer_admin.costs.prices import DEFAULT_PRICES
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.views.lookup import Clusters
from aquifer_admin.web import queries as module
from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.ids import KafkaUuid
from fixtures.virtual_loop import run_virtually


async def hang(*_):
    await asyncio.sleep(3600)


async def at_once(function, *arguments):
    return function(*arguments)


@pytest.mark.parametrize(("partitions", "wait_s"), [(1_999, 4), (2_000, 0.4)])
def test_a_large_cluster_shortens_the_wait_for_its_own_and_a_topics_queries(
    monkeypatch, partitions, wait_s
):
    leaderless = (
        PartitionInfo(partition=n, replicas=(), isr=(), leader=-1) for n in range(partitions)
    )
    topic = TopicInfo(topic_id=KafkaUuid.random(), name="wide", partitions=tuple(leaderless))
    clusters = Clusters(None, Snapshot(version=0, topics=(topic,)))

    async def read_extents(_, name=None, **_options):
        return await hang() if name else combine(clusters, [topic], [], [], {})

    monkeypatch.setattr(module, "read_extents", read_extents)
    monkeypatch.setattr(module, "read_health", hang)
    # Virtual time would pass while a thread works.
    monkeypatch.setattr(asyncio, "to_thread", at_once)

    async def run():
        now = asyncio.get_running_loop().time
        async with module.Queries(None, DEFAULT_PRICES) as queries:
            assert (await queries.usage()).value.partitions == partitions
            for read in (queries.health, lambda: queries.topics_named("new")):
                started_s = now()
                assert (await read()).is_missing
                assert now() - started_s == pytest.approx(wait_s, abs=0.01)

    run_virtually(run())
