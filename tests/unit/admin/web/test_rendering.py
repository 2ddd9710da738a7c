"""The pages during an outage and with stale readings, which a real cluster cannot be held in."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from aquifer.broker.v1.broker_log_service_pb2 import LogUsage
from aquifer_admin.cluster.topic_settings import topic_settings
from aquifer_admin.costs.extents import combine
from aquifer_admin.costs.sources import BrokerUsage
from aquifer_admin.health.processes import ServiceState, State
from aquifer_admin.health.reader import Health
from aquifer_admin.kafka.groups import Group, Member, PartitionLag, no_such_group
from aquifer_admin.kafka.positions import GroupOffset, TopicPositions
from aquifer_admin.segments.explanations import Explanation
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.services.peer import Role
from aquifer_admin.views.groups import GroupClusters, MeasuredGroup
from aquifer_admin.views.lookup import Clusters
from aquifer_admin.views.nodes import NodeView
from aquifer_admin.web import queries, readings
from aquifer_admin.web.readings import Reading
from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.errors import UnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_standalone.ports import hold_port
from fixtures.stack.console import MARKUP, SHOWN_MARKUP, running_console

TOPIC = TopicInfo(
    topic_id=KafkaUuid.random(),
    name="t",
    partitions=(PartitionInfo(partition=0, replicas=(1,), isr=(1,), leader=1),),
    configs={"remote.storage.enable": "true", "retention.ms": "60000000"},
)
SNAPSHOT = Snapshot(version=0, topics=(TOPIC,))
READABLE = Explanation(
    partition=0,
    question="unreadable",
    finding="readable",
    reason="READABLE",
    text="a trial read returned a batch",
    start_offset=0,
    **dict.fromkeys(("end_offset", "segment_id", "for_ms", "last_error_reason", "last_error")),
)
GROUP_IDS = ["..", "50%25 {é}", MARKUP, "a/b?c#d%2F", "live"]


class OneMemberGroups:
    """Each group has one member, and a lag of 7 in the topic."""

    refusal = None

    async def ids(self):
        return GROUP_IDS

    async def read(self, ids, choose):
        return {key: self._group(key) if key in GROUP_IDS else no_such_group(key) for key in ids}

    def _group(self, group_id):
        member = Member(
            member_id="m", instance_id=None, client_id=MARKUP, host="h", partitions=(("t", 0),)
        )
        group = Group(
            group_id=group_id,
            kind="consumer",
            state="Stable",
            members=(member,),
            offsets={("t", 0): 3},
        )
        if self.refusal:
            group = replace(group, kind="", state="", members=None)
        offsets = {"offset": 3, "log_start_offset": 0, "log_end_offset": 10}
        lag = PartitionLag(topic="t", partition=0, lag=7, error=None, **offsets)
        return MeasuredGroup(group=group, lags=[lag], refusal=self.refusal)


@pytest.fixture
async def site(monkeypatch):
    """The console on one topic. `down` has the services that do not serve, and checks hang while `is_hanging`."""
    site = SimpleNamespace(down=set(), is_hanging=False, groups=OneMemberGroups())

    def answering(answer, *, hangs=False):
        async def call(*arguments, **_options):
            if hangs and site.is_hanging:
                await asyncio.Event().wait()
            return answer(*arguments)

        return call

    def extents(*_):
        logs = {(str(TOPIC.topic_id), 0): LogUsage(log_end_offset=10, disk_bytes=100)}
        brokers = [BrokerUsage(broker_id=1, logs=logs)]
        return combine(Clusters(None, SNAPSHOT), [TOPIC], [], brokers, {})

    def service(peer, _):
        state = State.UNREACHABLE if peer.role in site.down else State.SERVING
        return ServiceState(role=peer.role, address=peer.address, state=state)

    position = GroupOffset(group="live", topic="t", partition=0, offset=3)
    clusters = GroupClusters(nodes=site.groups, apache_kafka=None)
    for owner, name, call in (
        (queries, "read_extents", answering(extents)),
        (queries, "probe_service", answering(service)),
        (queries, "read_replica_state", answering(lambda _: None)),
        (queries, "read_health", answering(lambda _: Health(services=[], findings=[]), hangs=True)),
        (queries.Queries, "_group_clusters", answering(lambda _: clusters)),
        (
            queries.Queries,
            "_brokers",
            answering(lambda _: queries.Brokers(has_nodes=True, loads=(), moves=())),
        ),
        (queries.Queries, "_wal", answering(lambda _: [])),
        (queries.Queries, "segments", answering(lambda *_: Reading(value=[]))),
        (NodeView, "explain", answering(lambda *_: [READABLE], hangs=True)),
        (NodeView, "group_offsets", answering(lambda *_: TopicPositions(offsets=[position]))),
        (NodeView, "settings", answering(lambda *_: topic_settings(SNAPSHOT, TOPIC, {}))),
    ):
        monkeypatch.setattr(owner, name, call)
    monkeypatch.setattr(queries, "WAIT_S", 0.05)
    monkeypatch.setattr(readings, "FRESH_S", 0.05)
    monkeypatch.setattr(readings, "_OVERDUE_S", 0.5)
    with hold_port() as port:
        endpoints = {role.value: f"127.0.0.1:{port.number}" for role in Role}
        async with running_console(endpoints) as site.visitor:
            yield site


async def test_no_page_says_readable_during_an_outage(site):
    texts = ("retention.ms 60000000 16h40m set on the topic", "Written 0 B/s", "live: lag 7")
    await site.visitor.until("/topics/t", " readable ", *texts)
    site.down = {Role.STORAGE}
    page = await site.visitor.until("/topics/t", "storage service", "is down", "reads may fail")
    assert "readable" not in page.text
    for path in ("/", "/topics", "/groups", "/groups/live"):
        await site.visitor.until(path, "is down")


async def test_results_are_withheld_while_their_checks_hang(site):
    await site.visitor.until("/", "Everything is up")
    await site.visitor.until("/topics/t", " readable ")
    site.is_hanging = True
    await site.visitor.until("/", "Health unknown", "Tiering lag - unknown")
    page = await site.visitor.until("/topics/t", "Still reading the explanations")
    assert ("readable" in page.text, 'http-equiv="refresh"' in page.html) == (False, True)


async def test_any_group_id_stays_text_and_leads_to_its_page(site):
    listing = await site.visitor.until("/groups", "live consumer Stable 1 t 7")
    for link, group_id in zip(listing.links("/groups/"), GROUP_IDS, strict=True):
        shown = SHOWN_MARKUP if group_id == MARKUP else group_id
        page = await site.visitor.until(
            link, f"{shown} consumer group", f"t-0 {SHOWN_MARKUP} 3 10 7"
        )
        assert "<img src=x" not in page.html + listing.html
    site.groups.refusal = UnavailableError("the broker closed the connection")
    await site.visitor.until("/groups", "Members and states are unknown", "live - - - t 7")
    await site.visitor.until("/groups/live", "The broker closed the connection", "t-0 - 3 10 7")
