"""Zone routing with several brokers per zone (DL-7)."""

from collections import defaultdict
from itertools import product

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.zones import zone_leader
from aquifer_core.cluster import BrokerInfo, ClusterUpdate, Endpoint, PartitionInfo


def test_partitions_of_one_leader_share_an_uploader_when_their_replicas_allow_it():
    endpoints = (Endpoint(listener="CLIENT", host="127.0.0.1", port=9092),)
    brokers = tuple(
        BrokerInfo(broker_id=number, incarnation="", rack=zone, endpoints=endpoints, alive=True)
        for number, zone in enumerate("aabbcc")
    )
    view = ClusterView()
    view.apply(ClusterUpdate(version=1, is_snapshot=True, brokers=brokers))
    uploaders = defaultdict(set)
    for number, (leader, local) in enumerate(product(range(2, 6), [(0, 1), (1, 0)] * 4)):
        isr = (leader, *local)
        partition = PartitionInfo(
            partition=number,
            replicas=isr,
            isr=isr,
            leader=leader,
            leader_epoch=0,
            partition_epoch=0,
        )
        uploaders[leader].add(zone_leader(view, partition, "a", "CLIENT"))
    assert all(each in ({0}, {1}) for each in uploaders.values())
