"""A shard whose owner does not respond holds up only its own batches, and only so many."""

import asyncio
from types import SimpleNamespace

from aquifer_broker.diskless.committer import ProduceOptions, StoredBatch
from aquifer_broker.diskless.coordinated.shards import ShardLinks
from aquifer_core._concurrency.task_owner import TaskOwner
from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.commits import Result
from aquifer_core.journal.placeholder import coordinates_of
from fixtures.coordinator.commits import TOPIC_ID, commit_of, producer_batch
from fixtures.virtual_loop import run_virtually

TOPIC = TopicInfo(
    topic_id=TOPIC_ID,
    name="t",
    partitions=tuple(
        PartitionInfo(partition=each, replicas=(1,), isr=(1,), leader=1, shard=each)
        for each in range(2)
    ),
)


class Owner:
    def __init__(self):
        self.is_responding = asyncio.Event()
        self.requests = 0

    async def commit(self, commits, _):
        self.requests += 1
        await self.is_responding.wait()
        return [Result(0, 0)] * len(commits)


def test_a_stalled_shard_is_refused_more_than_its_share_while_the_other_commits():
    async def scenario():
        owners, tasks, answered = [Owner(), Owner()], TaskOwner(), []
        links = ShardLinks(
            SimpleNamespace(of=owners.__getitem__),
            view=SimpleNamespace(topic_by_id=lambda _: TOPIC),
            partitions=SimpleNamespace(add_listener=lambda _: None),
            bootstrap=None,
            tasks=tasks,
            downloads=None,
            max_stalled_batches=2,
        )

        def stored(number):
            placeholder = commit_of().placeholder
            return StoredBatch(
                TOPIC.id_of(number),
                producer_batch().header,
                placeholder,
                coordinates_of(RecordBatch(placeholder)),
                None,
                ProduceOptions(acks_all=True, version=9),
                lambda _: answered.append(number),
            )

        def refused():
            return [number for number in range(2) if links.refusal([TOPIC.id_of(number)])]

        owners[0].is_responding.set()
        links.commit([stored(number) for number in (0, 1) * 3])
        await asyncio.sleep(0.5)
        assert (answered, refused()) == ([0] * 3, [])
        assert [each.requests for each in owners] == [1, 1]
        await asyncio.sleep(1)
        assert refused() == [1]

        owners[1].is_responding.set()
        await asyncio.sleep(0.1)
        assert (answered, refused()) == ([0] * 3 + [1] * 3, [])
        await tasks.close()

    run_virtually(scenario())
