"""What an explanation adds to the broker's verdict. tests/differential compares the verdicts."""

from dataclasses import replace

import pytest
from aquifer_admin.access.explanation import Authorizer, Question, explain
from aquifer_admin.access.selection import CLUSTER
from aquifer_core.cluster_metadata.access import Operation, ResourceType
from fixtures.clients.kafka_security import acl

NODES = Authorizer(
    super_users=frozenset(), allows_everyone=False, on_broker_nodes=True, is_suspended=False
)
KAFKA = replace(NODES, on_broker_nodes=False, is_suspended=None)
WRITE = Question(principal="User:a", operation=Operation.WRITE, resource=(ResourceType.TOPIC, "t"))
METADATA = replace(WRITE, resource=(ResourceType.TOPIC, "__remote_log_metadata"))
ALL = acl("a", "all topic *")


def test_a_deny_overrides_and_implies_nothing():
    deny = acl("*", "write topic t*", allow=False)
    found = explain(WRITE, [ALL, deny, acl("b", "write topic t")], NODES)
    assert (found.allowed, found.deciding, found.overridden) == (False, [deny], [ALL])
    assert explain(replace(WRITE, operation=Operation.DESCRIBE), [ALL, deny], NODES).allowed


def test_only_its_full_name_opens_the_metadata_topic_of_broker_nodes():
    named = acl("a", "write topic __remote_log_metadata")
    assert explain(METADATA, [ALL], NODES).ground == "protected_topic"
    assert explain(METADATA, [ALL, named], NODES).deciding == [named]
    assert explain(METADATA, [ALL], KAFKA).allowed


def test_suspended_acls_allow_nothing():
    found = explain(WRITE, [ALL], replace(NODES, is_suspended=True))
    assert (found.allowed, found.ground, found.overridden) == (False, "suspended", [ALL])


@pytest.mark.parametrize(
    ("question", "rule", "authorizer", "notice"),
    [
        (WRITE, ALL, replace(NODES, is_suspended=None), "no recovery has suspended"),
        (WRITE, ALL, replace(KAFKA, class_name="a.Custom"), "the brokers use a.Custom"),
        (METADATA, ALL, Authorizer(), "On broker nodes"),
        (replace(WRITE, host="::1"), ALL._replace(host="::1"), KAFKA, "0:0:0:0:0:0:0:1"),
        (replace(WRITE, operation=Operation.CREATE), acl("a", "create cluster"), NODES, "still"),
        (
            replace(WRITE, operation=Operation.IDEMPOTENT_WRITE, resource=CLUSTER),
            ALL,
            NODES,
            "still",
        ),
    ],
)
def test_what_could_differ_from_the_verdict_is_said(question, rule, authorizer, notice):
    [said] = explain(question, [rule], authorizer).notices
    assert notice in said
