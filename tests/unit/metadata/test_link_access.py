"""Which of a source's ACLs and quotas a link applies."""

import pytest
from aquifer_core.cluster_metadata.access import (
    CLUSTER_NAME,
    Acl,
    Operation,
    PatternType,
    Permission,
    ResourceType,
)
from aquifer_core.cluster_metadata.quotas import DEFAULT, PRODUCER_BYTE_RATE, QuotaKey
from aquifer_metadata.domain.links.access import AccessScope

ALICE, EVERYONE = (QuotaKey(PRODUCER_BYTE_RATE, user, None) for user in ("alice", DEFAULT))


def acl(name, kind=ResourceType.TOPIC, permission=Permission.ALLOW):
    """A name such as `app*` is a prefix."""
    is_prefix = name.endswith("*") and name != "*"
    pattern = PatternType.PREFIXED if is_prefix else PatternType.LITERAL
    name = name[:-1] if is_prefix else name
    return Acl(kind, name, pattern, "User:alice", "*", Operation.ALL, permission)


def scope(promoted=(), foreign=()):
    return AccessScope(copying=["app.a", "app.b", "logs"], promoted=promoted, foreign=foreign)


def test_a_cluster_without_other_topics_takes_everything():
    wanted = {acl("*"), acl("*", ResourceType.GROUP), acl(CLUSTER_NAME, ResourceType.CLUSTER)}
    own = scope()

    assert own.acl_changes(wanted, {acl("old")}, {acl("old")}) == (wanted, {acl("old")})
    assert own.quota_changes({EVERYONE: 1.0}, {ALICE: 2.0}, [ALICE]) == {EVERYONE: 1.0, ALICE: None}
    assert not own.withheld


@pytest.mark.parametrize(
    ("wanted", "added", "withheld"),
    [
        (acl("app"), [acl("app")], None),
        (acl("app.own"), [], "topic app.own"),
        (acl("lo*"), [acl("lo*")], None),
        (acl("app*"), [acl("app.a"), acl("app.b")], "topic app*"),
        (
            acl("*", permission=Permission.DENY),
            [acl(name, permission=Permission.DENY) for name in ("app.a", "app.b", "logs")],
            "topic *",
        ),
        (acl("app*", ResourceType.GROUP), [acl("app*", ResourceType.GROUP)], None),
        (acl("*", ResourceType.GROUP), [], "group *"),
        (acl(CLUSTER_NAME, ResourceType.CLUSTER), [], "the cluster"),
    ],
)
def test_an_acl_applies_to_no_other_topic(wanted, added, withheld):
    shared = scope(foreign=["app.own"])

    assert shared.acl_changes([wanted], set(), set()) == (set(added), set())
    assert shared.withheld == {withheld} - {None}


def test_an_acl_stays_when_a_topic_is_created_under_it():
    present = {acl("app*")}
    assert scope(foreign=["app.new"]).acl_changes(present, present, present) == (set(), set())


def test_a_default_quota_does_not_throttle_the_clients_of_other_topics():
    shared = scope(foreign=["own"])

    assert shared.quota_changes({ALICE: 1.0, EVERYONE: 1.0}, {}, []) == {ALICE: 1.0}
    assert shared.withheld == {"default quota"}


def test_an_operators_quota_stays():
    assert scope().quota_changes({ALICE: 1.0}, {ALICE: 2.0}, []) == {}


def test_shutting_moved_clients_out_of_the_source_does_not_shut_them_out_here():
    own = {acl("app*"), acl("app.moved"), acl("g", ResourceType.GROUP), acl("logs")}
    denials = [
        acl("g", ResourceType.GROUP, Permission.DENY),
        acl("app.m*", permission=Permission.DENY),
    ]
    staged = scope(promoted=["app.moved"])

    assert staged.acl_changes(denials, own, own) == (set(), {acl("logs")})
    assert staged.quota_changes({ALICE: 1.0}, {ALICE: 1000.0}, [ALICE]) == {}
    assert staged.withheld >= {"group g", "topic app*", "quota of alice"}
