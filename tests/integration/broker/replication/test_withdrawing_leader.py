"""A leader that withdraws hands over only partitions whose followers have all that it has acknowledged."""

from aquifer_core.cluster_metadata.topology import NewTopic
from fixtures.broker.cluster_steps import new_process
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import in_thread, produce
from fixtures.polling import eventually


async def test_a_record_with_acks_1_stays_with_its_leader(broker):
    """Broker 2 has a lease, but never fetches."""
    metadata, view = broker.services.metadata, broker.view
    await metadata.register_broker(new_process(2, endpoints=view.brokers[1].endpoints))
    await metadata.create_topics(
        [NewTopic(name=name, assignments={0: (1, 2)}) for name in ("t", "idle")]
    )
    await eventually(lambda: view.topic("t"))
    await in_thread(lambda: produce(bootstrap(broker), "t", [b"kept"], acks=1))

    broker._lease.set_withdrawn(True)

    await eventually(lambda: view.brokers[1].is_withdrawn)
    kept, idle = (view.topic(name).partition(0) for name in ("t", "idle"))
    assert (kept.leader, kept.isr, idle.leader) == (1, (1,), 2)
