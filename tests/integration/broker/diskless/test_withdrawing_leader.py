"""The leader of a leader-based topic hands over only partitions whose followers have all that it has acknowledged."""

import pytest
from aquifer_core.cluster_metadata.topology import NewTopic
from fixtures.broker.cluster_steps import new_process
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import in_thread, produce
from fixtures.polling import eventually
from fixtures.stack.trash_cluster import Cluster

CONFIGS = {"diskless.enable": "true", "diskless.mode": "leader", "remote.storage.enable": "true"}


@pytest.mark.wide
async def test_a_record_with_acks_1_stays_with_its_leader(tmp_path, metadata_dsn):
    """Broker 2 has a lease, but never fetches."""
    async with Cluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start(1)
        broker = cluster.nodes[1]
        metadata, view, own = broker.services.metadata, broker.view, broker.view.brokers[1]
        await metadata.register_broker(
            new_process(2, endpoints=own.endpoints, features=own.features)
        )
        await metadata.create_topics(
            [
                NewTopic(name=name, assignments={0: (1, 2)}, configs=CONFIGS)
                for name in ("t", "idle")
            ]
        )
        await eventually(lambda: view.topic("t"))
        await in_thread(lambda: produce(bootstrap(broker), "t", [b"kept"], acks=1))
        assert view.topic("t").partition(0).isr == (1, 2)

        broker._lease.set_withdrawn(True)

        await eventually(lambda: view.brokers[1].is_withdrawn)
        kept, idle = (view.topic(name).partition(0) for name in ("t", "idle"))
        assert (kept.leader, kept.isr, idle.leader) == (1, (1,), 2)
