"""The console's pages of groups, against broker nodes."""

import re
from dataclasses import replace

import pytest
from aquifer_admin.kafka import positions
from aquifer_admin.web import group_rows
from aquifer_admin.web.pages import groups as pages
from aquifer_broker.protocol.entities import to_uuid
from aquifer_broker.protocol.versions import ApiKey
from fixtures.broker.group_requests import ACCEPT, heartbeat, share_request
from fixtures.clients.kafka_clients import create_topic, in_thread, produce
from fixtures.kafka_wire import KafkaWire
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.console import MARKUP, SHOWN_MARKUP, group_member, running_console

pytestmark = pytest.mark.wide

AWKWARD = {"..": "..", "a/b?c#d%2F": "a/b?c#d%2F", "50%25 {é}": "50%25 {é}", MARKUP: SHOWN_MARKUP}


async def test_groups_of_every_type_with_and_without_the_brokers(coordinated_cluster, monkeypatch):
    cluster = coordinated_cluster
    await cluster.stop(2)
    for name, partitions in (("t", 1), ("wide", 5)):
        await in_thread(create_topic, cluster.bootstrap, name, partitions)
    await in_thread(produce, cluster.bootstrap, "t", [b"record"] * 10)
    command = AdminCommand(**cluster.endpoints)

    async def create(group, kind, *topics):
        options = (f"--topic={topic}" for topic in topics)
        await command.json(
            "groups", "reset", group, "--to-offset=2", f"--create={kind}", *options, "--apply"
        )

    await create("jobs", "share", "t")
    await create("mirror", "consumer", "t", "wide")
    for group in AWKWARD:
        await create(group, "consumer", "t")
    monkeypatch.setattr(pages, "_GROUPS_PER_PAGE", 4)
    monkeypatch.setattr(group_rows, "_PARTITIONS_PER_PAGE", 4)
    broker = cluster.nodes[1]
    topic_id = to_uuid(broker.view.topic("t").topic_id)
    async with (
        KafkaWire(broker.port("PLAINTEXT")) as wire,
        group_member(
            cluster.bootstrap, "live", "t", protocol="consumer", client_id="app", committed=3
        ),
    ):
        await wire.ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, heartbeat("jobs", "m", "t"))
        await wire.ask(ApiKey.SHARE_FETCH, 1, share_request("jobs", "m", topic_id, 0))
        accept = share_request("jobs", "m", topic_id, 1, (2, 2, ACCEPT), (5, 7, ACCEPT))
        await wire.ask(ApiKey.SHARE_ACKNOWLEDGE, 1, accept)

        async with running_console(cluster.endpoints) as visitor:
            first = await visitor.until("/groups", "1 to 4 of 7", "Empty 0 t 8")
            links = first.links("/groups/")
            for link, group in zip(links, sorted(AWKWARD), strict=True):
                page = await visitor.until(link, AWKWARD[group], "Lag 8")
                assert "<img src=x" not in page.html + first.html
            rows = ("jobs share Stable 1 t 4", "live consumer Stable 1 t 7", "t , wide 8")
            await visitor.until("/groups?page=2", *rows)
            await visitor.until("/groups/jobs", "share group", "Start offset", "3 10 4")
            await visitor.until("/groups/live", "app 127.0.0.1", "t 0", "t-0 app 3 10 7")
            await visitor.until("/groups?search=none", "No group has this")
            await _assert_a_large_group_is_measured_by_page(visitor, monkeypatch)
            await _assert_a_topic_reads_only_its_own_groups(visitor, monkeypatch)
            for path, status in {
                "/groups/missing": 404,
                "/groups?cluster=kafka": 404,
                "/groups?cluster=x": 400,
                "/groups/live?page=x": 400,
            }.items():
                assert (await visitor.open(path)).status == status, path

        # The listener refuses this, as a secured one does a console without a login.
        refused = ("security.protocol=SSL",)
        async with running_console(cluster.endpoints, properties=refused) as visitor:
            unknown = "Members and states are unknown"
            await visitor.until("/groups?page=2", unknown, "jobs share - - t 4", "live - - - t 7")
            page = await visitor.until("/groups/live", unknown, "--command-config", "t-0 - 3 10 7")
            assert not re.search(r"\bapp\b", page.text)
            assert (await visitor.open("/groups/missing")).status == 404


async def _assert_a_large_group_is_measured_by_page(visitor, monkeypatch):
    limit = group_rows.CONSOLE_LAG_PARTITIONS
    with monkeypatch.context() as patch:
        patch.setattr(group_rows, "CONSOLE_LAG_PARTITIONS", replace(limit, most=5))
        await visitor.until("/groups?search=i", "live consumer Stable 1 t 7", "wide see group")
        await visitor.until("/groups/mirror?page=2", "too many partitions", "wide-4 - 0 0 0")
        await visitor.until("/groups/mirror?topic=WID", "Lag 0", "1 to 4 of 5")


async def _assert_a_topic_reads_only_its_own_groups(visitor, monkeypatch):
    await visitor.until("/topics/t", "jobs share group 3 4", "live 3 7")
    with monkeypatch.context() as patch:
        patch.setattr(
            positions, "CONSOLE_TOPIC_GROUPS", replace(positions.CONSOLE_TOPIC_GROUPS, most=1)
        )
        await visitor.until("/topics/t", "this page leaves out 6")
        assert "leaves out" not in (await visitor.until("/topics/wide", "mirror: lag 0")).text
