"""Placement and zone routing with several brokers per zone (DL-7)."""

from collections import Counter, defaultdict
from itertools import product
from statistics import mean

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_core.cluster_metadata.topology import BrokerInfo, ClusterUpdate, Endpoint
from aquifer_core.cluster_metadata.zones import by_zone, zone_leader
from aquifer_metadata.domain.partitions.leadership import created
from aquifer_metadata.domain.partitions.placement import spread


def place(zones, factor):
    """Returns a view with one broker per letter, and the partitions of a diskless topic."""
    endpoints = (Endpoint(listener="CLIENT", host="127.0.0.1", port=9092),)
    brokers = tuple(
        BrokerInfo(broker_id=number, incarnation="", rack=zone, endpoints=endpoints, alive=True)
        for number, zone in enumerate(zones)
    )
    view = ClusterView()
    view.apply(ClusterUpdate(version=1, is_snapshot=True, brokers=brokers))
    placed = spread(
        brokers,
        first_partition=0,
        count=12 * len(zones),
        replication_factor=factor,
        start=5,
        fixed_followers=True,
    )
    return view, [created(*each, set(view.brokers)) for each in placed.items()]


@pytest.mark.parametrize("factor", [1, 2, 3, 4])
@pytest.mark.parametrize("zones", ["aabb", "aabbcc", "abc" * 5, "aaaabbc"])
def test_an_uploader_commits_to_one_leader_per_zone_on_average(zones, factor):
    view, partitions = place(zones, factor)
    leaders = defaultdict(set)
    for partition, zone in product(partitions, set(zones)):
        uploader = zone_leader(partition, by_zone(view.brokers.values(), "CLIENT")[zone])
        assert zones[uploader] == zone or factor < len(set(zones))
        leaders[uploader].add(partition.leader)
    assert mean(map(len, leaders.values())) <= len(set(zones))


def test_replicas_are_balanced_and_followers_share_a_failed_leaders_partitions():
    _, partitions = place("abc" * 3, 3)
    assert set(Counter(broker for each in partitions for broker in each.replicas).values()) == {36}
    assert set(Counter(each.replicas[:2] for each in partitions).values()) == {6}
