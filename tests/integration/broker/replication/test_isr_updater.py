"""ISR changes are batched, and retried until their result is definite."""

from aquifer_broker.replication.isr_updater import IsrUpdater
from aquifer_core.cluster_metadata.topology import IsrChange, NewTopic
from fixtures.broker.cluster_steps import register, snapshot
from fixtures.polling import eventually


async def test_changes_submitted_during_an_outage_are_sent_as_one_request(cluster_metadata):
    await register(cluster_metadata, 1, 2)
    [made] = await cluster_metadata.create_topics(
        [NewTopic(name="t", assignments=dict.fromkeys(range(50), (1, 2)))]
    )
    version, results = (await snapshot(cluster_metadata)).version, []
    cluster_metadata.available = False
    updater = IsrUpdater(cluster_metadata)
    async with updater.loop:
        for number in range(50):
            change = IsrChange(
                topic_id=made.topic_id,
                partition=number,
                broker_id=1,
                leader_epoch=0,
                partition_epoch=0,
                isr=(1,),
            )
            updater.submit(change, results.append)
        await eventually(lambda: cluster_metadata.refused_calls > 1)
        assert results == []
        cluster_metadata.available = True
        await eventually(lambda: results)
    assert [(each.error, each.partition.isr) for each in results] == [(None, (1,))] * 50
    assert (await snapshot(cluster_metadata)).version == version + 1
