"""Consumer groups with many members or large subscriptions."""

import hashlib
import json
import random
from dataclasses import replace

import pytest
from aquifer_broker.coordination.assigned.assignors import uniform
from aquifer_broker.coordination.assigned.document import decode, encode_group
from aquifer_broker.coordination.assigned.group import HeartbeatGroup
from aquifer_broker.coordination.assigned.values import GroupType, Heartbeat, MembershipSettings
from aquifer_broker.coordination.limits import GroupLimitError
from aquifer_core.bounds.coordination import STORED_GROUP
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.ids import KafkaUuid

A, B = KafkaUuid(b"a" * 16), KafkaUuid(b"b" * 16)
TOPICS = {
    "a": TopicInfo(topic_id=A, name="a", partitions=(None,) * 200),
    "b": TopicInfo(topic_id=B, name="b", partitions=(None,) * 200),
}
SETTINGS = MembershipSettings(
    session_timeout_ms=10**6, heartbeat_interval_ms=10, max_size=10**6, assignors=("uniform",)
)


def observed(group, now_ms=0):
    group.observe(TOPICS, 1, SETTINGS, now_ms)
    return group


def beat(group, member, epoch=0, now_ms=0, **fields):
    fields = {"topics": ["a"], "owned": set(), "rebalance_timeout_ms": 10**6, **fields}
    return group.heartbeat(Heartbeat(member_id=member, epoch=epoch, **fields), SETTINGS, now_ms)


@pytest.fixture
def group():
    return observed(HeartbeatGroup(GroupType.CONSUMER, 0))


def test_a_large_group_assigns_once_per_second_and_a_small_one_at_once(group):
    epochs = [beat(group, f"m{n}")[0] for n in range(200)]
    assert epochs == [*range(2, 51), *[50] * 151]
    assert (observed(group, 999).epoch, group.state) == (50, "Assigning")
    restored = observed(decode(encode_group(group), 0))
    for each in (observed(group, 1000), restored):
        assert (each.epoch, {len(member.target) for member in each.members.values()}) == (51, {1})


@pytest.mark.parametrize("seed", range(3))
def test_delayed_assignments_give_no_partition_two_owners_and_are_stored(group, seed):
    rng, clients = random.Random(seed), {}
    names = [f"m{n}" for n in range(80)]

    def step(name, now_ms):
        epoch, owned = clients.get(name, (0, set()))
        clients[name] = beat(group, name, epoch, now_ms, owned=owned)
        held = [each for _, owned in clients.values() for each in owned]
        assert len(held) == len(set(held))

    for now_ms in range(0, 30_000, 50):
        name = rng.choice(names)
        if rng.random() < 0.1 and clients.pop(name, None):
            beat(group, name, -1, now_ms)
        else:
            step(name, now_ms)
        document = encode_group(group)
        if now_ms % 1000 == 0:
            assert decode(document, 0).members == group.members
    for turn, name in enumerate(names * 4):
        step(name, 40_000 + 100 * turn)
    assert (group.state, sum(len(owned) for _, owned in clients.values())) == ("Stable", 200)


def test_a_delayed_assignment_does_not_reveal_a_hidden_topic(group):
    group.observe_matches({".*": frozenset("a")})
    epoch, _ = beat(group, "m", topics=[], regex=".*", allows_topic="a".__eq__)
    for n in range(50):
        beat(group, f"m{n}")
    group.observe_matches({".*": frozenset("ab")})
    assert (B, 0) in observed(group, 1000).members["m"].target
    _, assigned = beat(group, "m", epoch, 1001, topics=[], allows_topic="a".__eq__)
    assert B not in {topic_id for topic_id, _ in assigned}


def test_a_restored_group_keeps_its_target_until_its_regex_is_resolved(group):
    group.observe_matches({"a": frozenset("a")})
    beat(group, "m", topics=[], regex="a")
    restored = observed(decode(encode_group(group), 0))
    assert restored.members == group.members
    restored.observe_matches({"a": frozenset("a")})
    assert (observed(restored).epoch, restored.state) == (group.epoch, "Stable")


def test_a_document_too_large_for_a_message_is_compressed(group):
    names = [f"{n:0200}" for n in range(1_000)]
    for n in range(25):
        beat(group, f"m{n}", topics=names)
    document = encode_group(group)
    assert len(document) < STORED_GROUP.most < len(json.dumps(names)) * 25
    assert decode(document, 0).members == group.members


def test_a_document_that_does_not_compress_is_refused(group):
    names = [hashlib.shake_128(b"%d" % n).hexdigest(1_000) for n in range(3_500)]
    beat(group, "m", topics=names)
    with pytest.raises(GroupLimitError, match="Stored size"):
        encode_group(group)


@pytest.mark.parametrize(
    ("fields", "limit"),
    [({"topics": ["t" * 2_000] * 9_000}, "Members and subscriptions"), ({"regex": "new"}, "regex")],
)
def test_a_refused_heartbeat_changes_nothing(group, fields, limit):
    for n in range(32):
        beat(group, f"r{n}", regex=f"r{n}")
    epoch, _ = beat(group, "m")
    members = {key: replace(each) for key, each in group.members.items()}
    before = (members, group.revision, group.memory_bytes)
    for member, member_epoch in (("m", epoch), ("m", 0), ("new", 0)):
        with pytest.raises(GroupLimitError, match=limit):
            beat(group, member, member_epoch, **fields)
    assert (group.members, group.revision, group.memory_bytes) == before


def test_many_members_at_once_take_only_the_excess_of_the_first():
    topics = {A: 20_000}
    before = uniform({"first": topics}, {})
    after = uniform({"first": topics} | {f"m{n}": topics for n in range(1_999)}, before)
    assert {len(each) for each in after.values()} == {10}
    assert set().union(*after.values()) == before["first"]
