"""The checklist before a promotion: every item holds it up, is shown with a remedy, and goes once that is followed."""

import pytest
from aquifer_core.errors import AquiferError
from aquifer_manager.adapters.links import groups
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    ResourcePatternType,
    ResourceType,
)
from fixtures.clients.kafka_clients import in_thread, poll_messages
from fixtures.clients.wire_transactions import WireProducer
from fixtures.polling import eventually
from fixtures.stack.console import running_console
from fixtures.stack.linked_pair import AUTHORIZED

pytestmark = pytest.mark.wide

PROMOTE = "aquifer link promote old"
ON_WORD = f"{PROMOTE} --clients-stopped"


async def copied(pair, options="", **configs):
    await pair.create(**configs)
    await pair.write(b"0", b"1")
    await pair.link(options)
    await pair.until_copied(2)


async def assert_open(pair, kind, text):
    """The item is the only one of a dry run, of a promotion and of the status. Returns it."""
    [item] = (await pair.target.json(f"{PROMOTE} --dry-run", 1))["checklist"]
    assert (item["kind"], text in item["text"]) == (kind, True), item
    await pair.until_blocked("", text)
    link = await pair.until_status(lambda link: link["checklist"] == [item])
    assert link["topics"][0]["state"] == "copying"
    return item


async def test_a_dry_run_catches_up_and_promotes_nothing(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    await target.json("aquifer link alter old --delay 1h")
    await pair.write(b"2")

    done = await target.json(f"{PROMOTE} --dry-run")

    assert (done["outcome"], done["checklist"]) == ("unchanged", [])
    assert [(row["state"], row["copied_offsets"]) for row in done["topics"]] == [("copying", 3)]


async def test_a_comma_in_the_pattern_leaves_no_group_behind_unnoticed(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copied(pair, "--groups dunning,ledger")
    for group in ("dunning", "ledger"):
        await pair.theirs().commit(group, 1)

    await assert_open(pair, "groups", "left out: dunning, ledger")
    await pair.until_status(lambda link: [e["code"] for e in link["findings"]] == ["link_empty"])
    endpoints = {name: target.address(name) for name in ("metadata", "manager", "storage")}
    async with running_console(endpoints) as visitor:
        await visitor.until("/links", "Before a promotion", "dunning, ledger", "--accept groups")

    await target.json("aquifer link alter old --groups dunning")
    await target.json(f"{ON_WORD} --accept groups")
    offsets = WireProducer(pair.ours().port, "")
    assert [await offsets.offset(group, "t") for group in ("dunning", "ledger")] == [1, -1]


async def test_a_consumer_that_only_commits_holds_up_the_promotion(linked_pair, monkeypatch):
    pair = linked_pair
    monkeypatch.setattr(groups, "QUIET_MS", 3_600_000)
    await copied(pair)
    await pair.theirs().commit("payer", 2)
    await pair.target.json(f"{PROMOTE} --dry-run")
    await pair.write(b"2")
    await pair.until_blocked("", "may still commit the last records: payer")
    await pair.theirs().commit("payer", 3)
    await assert_open(pair, "members", "just committed")

    monkeypatch.setattr(groups, "QUIET_MS", 100)
    await pair.target.json(ON_WORD)
    assert await WireProducer(pair.ours().port, "").offset("payer", "t") == 3


@pytest.mark.parametrize(
    ("protocol", "has_offset"), [("classic", True), ("classic", False), ("consumer", False)]
)
async def test_a_group_with_members_at_the_source_holds_up_the_promotion(
    linked_pair, protocol, has_offset
):
    pair = linked_pair
    await copied(pair)
    if has_offset:
        await pair.theirs().commit("payer", 1)
    own = {"group.protocol": protocol, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    member = Consumer({"bootstrap.servers": pair.source.bootstrap, "group.id": "payer"} | own)
    try:
        member.subscribe(["t"])
        await in_thread(poll_messages, member, 1)
        await assert_open(pair, "members", "payer")
    finally:
        await in_thread(member.close)

    await pair.target.json(ON_WORD)


async def test_withheld_acls_are_listed_and_can_be_applied(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await target.json("aquifer topics create first-test")
    every_group = (ResourceType.GROUP, "*", ResourcePatternType.LITERAL)
    acl = AclBinding(*every_group, "User:billing", "*", AclOperation.READ, AclPermissionType.ALLOW)
    await pair.at_source(lambda admin: admin.create_acls([acl]))
    await copied(pair)

    item = await assert_open(pair, "acls", "allow read on group * for User:billing")
    [row] = (await target.run("aquifer link verify old --timeout 2s --json")).document["access"]
    assert (row["subject"], row["expected"]) == ("User:billing", False)
    await target.follow(item["remedy"])
    await target.json(ON_WORD)

    assert len((await target.json("aquifer acls list"))["acls"]) == 1


@pytest.mark.parametrize(
    ("properties", "text"),
    [({}, "no authorizer"), (AUTHORIZED | {"allow.everyone.if.no.acl.found": "true"}, "may allow")],
)
async def test_a_source_that_allows_everyone_holds_up_the_promotion(linked_pair, properties, text):
    pair = linked_pair
    await pair.source.stop(1)
    await pair.source.start(1, **properties)
    await copied(pair)

    await assert_open(pair, "everyone", text)
    await pair.target.json(f"{ON_WORD} --accept everyone")


@pytest.mark.parametrize("limit", [{"retention_ms": "86400000"}, {"retention_bytes": "1"}])
async def test_what_retention_would_delete_at_once_is_counted(linked_pair, limit):
    """At the source, the old records share the active segment with a new one."""
    pair = linked_pair
    await pair.create(**{"retention_ms": "-1"} | limit)

    def write_old():
        producer = Producer({"bootstrap.servers": pair.source.bootstrap})
        for value in (b"0", b"1"):
            producer.produce("t", value, timestamp=1_000_000)
        assert not producer.flush(60)

    await in_thread(write_old)
    await pair.link()
    await pair.until_copied(2)
    await pair.write(b"2")
    await pair.until_copied(3)

    await assert_open(pair, "retention", "2 of t")


async def test_the_offsets_of_a_group_that_the_source_has_deleted_go(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    offsets, groups = WireProducer(pair.ours().port, ""), ("deleted", "read-here", "kept")

    async def have(*expected):
        return tuple([await offsets.offset(group, "t") for group in groups]) == expected

    for group in groups:
        await pair.theirs().commit(group, 1)
    await eventually(lambda: have(1, 1, 1))
    await pair.ours().commit("read-here", 2)
    await target.stop("manager")
    await pair.at_source(lambda admin: admin.delete_consumer_groups(list(groups[:2])))

    found = (await target.run("aquifer link verify old --timeout 2s --json")).document
    assert [(row["group"], row["expected"]) for row in found["groups"]] == [("deleted", False)]
    await target.start()
    await target.json(ON_WORD)
    assert await have(-1, 2, 1)


async def test_a_change_that_is_based_on_an_outdated_link_is_refused(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    async with target.session() as session:
        [earlier], [changed] = [await session.metadata.list_links(name="old") for _ in range(2)]
        await target.json("aquifer link alter old --exclude secret")
        changed.link.max_bytes_per_second = 1000
        with pytest.raises(AquiferError, match="changed meanwhile"):
            await session.metadata.put_link(link=changed.link, replace=True, expected=earlier.link)

    assert (await target.json("aquifer link list"))["links"][0]["excluded_topics"] == "secret"
    second = await target.run(f"aquifer link create second --source {pair.source.bootstrap} --json")
    assert "link 'old' already copies" in str(second.document)


async def test_other_commands_say_that_a_topic_is_a_copy(linked_pair, tmp_path):
    await copied(linked_pair)
    target, lines = linked_pair.target, tmp_path / "lines"
    lines.write_text("refused\n")

    done = await target.run(f"aquifer produce t {lines}")

    said = " ".join(done.err.split())
    assert (done.code, "aquifer link promote" in said, "missing" in said) == (1, True, False), said

    async def is_explained():
        return "what its source keeps" in str(await target.json("aquifer why t"))

    await eventually(is_explained)
