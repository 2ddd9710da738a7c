"""Which of two brokers that miss each other withdraws, and where its groups go."""

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.group_placement import GroupPlacement
from aquifer_broker.peers.reachability import must_yield
from aquifer_core.cluster_metadata.topology import (
    MISSED_BROKER,
    WITHDRAWN_FEATURE,
    BrokerInfo,
    ClusterUpdate,
)

GROUPS = [f"g{number}" for number in range(20)]
SERVING, WITHDRAWN = (), (WITHDRAWN_FEATURE,)


def brokers(*features):
    return tuple(
        BrokerInfo(broker_id=number, incarnation=str(number), broker_epoch=number, features=each)
        for number, each in enumerate(features, 1)
    )


def missing(*ids):
    return tuple(f"{MISSED_BROKER}{each}" for each in ids)


def placed(*features):
    view = ClusterView()
    placement = GroupPlacement(node_id=1, view=view)
    view.apply(ClusterUpdate(version=5, is_snapshot=True, brokers=brokers(*features)))
    return view, placement


@pytest.mark.parametrize(
    ("features", "yielding"),
    [
        ([missing(2), missing(1), ()], [2]),
        ([missing(2, 3), missing(1), missing(1)], [1]),
        ([missing(2, 3), missing(1, 3), missing(1, 2)], [2, 3]),
        ([(), missing(1), missing(1)], []),
        ([missing(2) + WITHDRAWN, missing(1)], []),
    ],
)
def test_the_worse_connected_of_two_serving_brokers_yields(features, yielding):
    cluster = brokers(*features)
    assert [each.broker_id for each in cluster if must_yield(each, cluster)] == yielding


@pytest.mark.parametrize(("other", "coordinators"), [(SERVING, {2}), (WITHDRAWN, {1, 2})])
def test_groups_leave_a_withdrawn_broker_if_another_serves(other, coordinators):
    _, placement = placed(WITHDRAWN, other)
    assert {placement.coordinator(each).broker_id for each in GROUPS} == coordinators


@pytest.mark.parametrize(("version", "is_dropped"), [(6, False), (8, True)])
def test_a_broker_drops_its_groups_only_if_it_may_have_skipped_a_withdrawal(version, is_dropped):
    view, placement = placed(SERVING, SERVING)
    own, dropped = [each for each in GROUPS if not placement.refusal(each)], set()
    placement.on_moved(lambda moved: dropped.update(map(moved, own)))
    changed = brokers(SERVING, WITHDRAWN)
    view.apply(ClusterUpdate(version=version, brokers=changed, removed_broker_epoch=version))
    assert dropped == {is_dropped}
