"""The KIP-848 state machine and the assignors."""

import random

import pytest
from aquifer_broker.coordination.assigned.assignors import ranges, simple, uniform
from aquifer_broker.coordination.assigned.document import decode, encode_group
from aquifer_broker.coordination.assigned.group import HeartbeatGroup
from aquifer_broker.coordination.assigned.values import GroupType, Heartbeat, MembershipSettings
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.ids import KafkaUuid
from kio.schema.errors import ErrorCode

A, B = KafkaUuid(b"a" * 16), KafkaUuid(b"b" * 16)
SETTINGS = MembershipSettings(
    session_timeout_ms=100, heartbeat_interval_ms=10, max_size=9, assignors=("uniform", "range")
)


def observe(group, partitions=6):
    topic = TopicInfo(topic_id=A, name="a", partitions=(None,) * partitions)
    group.observe({"a": topic}, partitions, SETTINGS)
    return group


def beat(group, member, epoch=0, now_ms=0, **fields):
    if epoch == 0:
        fields = {"topics": ["a"], "owned": set(), "rebalance_timeout_ms": 50, **fields}
    return group.heartbeat(Heartbeat(member_id=member, epoch=epoch, **fields), SETTINGS, now_ms)


@pytest.fixture
def group():
    return observe(HeartbeatGroup(GroupType.CONSUMER, 0))


@pytest.mark.parametrize("seed", range(20))
def test_no_partition_has_two_owners_despite_lost_responses_and_failovers(group, seed):
    rng, clients, partitions = random.Random(seed), {}, 6

    def step(name, lost):
        epoch, owned = clients.setdefault(name, (0, set()))
        response = beat(group, name, epoch, owned=owned, topics=["a"])
        clients[name] = beat(group, name, epoch, owned=owned, topics=["a"]) if lost else response
        held = [each for _, owned in clients.values() for each in owned]
        assert len(held) == len(set(held))

    for _ in range(150):
        name, draw = rng.choice("vwxyz"), rng.random()
        if draw < 0.15 and clients.pop(name, None):
            beat(group, name, -1)
        elif draw < 0.25:
            partitions += rng.randrange(2)
            group = observe(decode(encode_group(group), 0), partitions)
        else:
            step(name, lost=draw > 0.8)
    for name in "vwxyz" * 5:
        step(name, lost=False)
    sizes = [len(owned) for _, owned in clients.values()]
    assert (group.state, sum(sizes)) == ("Stable", partitions)
    assert max(sizes) - min(sizes) <= 1


def test_rebalance_and_session_timeouts_remove_members(group):
    epoch, owned = beat(group, "stuck")
    beat(group, "silent")
    for now_ms in (0, 40):
        beat(group, "stuck", epoch, now_ms, owned=owned)
    expired = [[each.member_id for each in group.expire(SETTINGS, ms)] for ms in (50, 51, 101)]
    assert expired == [[], ["stuck"], ["silent"]]


def test_static_member_returns_without_a_rebalance(group):
    before = beat(group, "old", instance_id="i")
    beat(group, "old", -2, instance_id="i")
    assert beat(group, "new", instance_id="i") == before


def test_old_epoch_commits_until_a_partition_is_revoked(group):
    first, _ = beat(group, "m")
    second, owned = beat(observe(group, 8), "m", first)
    assert second > first
    assert group.check_offsets("m", first) is ErrorCode.none
    beat(group, "other")
    _, kept = beat(group, "m", second, owned=owned)
    assert group.check_offsets("m", second) is ErrorCode.none
    beat(group, "m", second, owned=kept)
    assert group.check_offsets("m", second) is ErrorCode.stale_member_epoch


def test_assignors():
    both = {A: 3, B: 3}
    two = uniform(dict.fromkeys("xy", both), {})
    three = uniform(dict.fromkeys("xyz", both), two)
    assert [len(three[each] & two[each]) for each in "xy"] == [2, 2]
    assert uniform({"x": both, "y": {A: 3}}, two)["y"] == {(A, 0), (A, 1), (A, 2)}
    assert ranges(dict.fromkeys("xy", both), {})["y"] == {(A, 2), (B, 2)}
    shared = simple({name: {A: 2} for name in "wxyz"}, {})
    assert sorted(number for [(_, number)] in shared.values()) == [0, 0, 1, 1]


def test_a_group_is_quiet_until_a_member_can_time_out(group):
    epoch, owned = beat(group, "m")
    assert not group.is_quiet(0)
    group.expire(SETTINGS, 0)
    assert [group.is_quiet(now_ms) for now_ms in (99, 100)] == [True, False]
    beat(group, "other")
    group.expire(SETTINGS, 0)
    beat(group, "m", epoch, owned=owned)
    assert not group.is_quiet(1)
