"""What the spans of Produce requests say about their records."""

from datetime import timedelta

import pytest
from aquifer_broker.diskless import telemetry
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.bounds.text import TRACED_BATCHES
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.journal.placeholder import coordinates_of
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.logs import client_batch
from fixtures.broker.tracing import trace_brokers
from fixtures.polling import eventually
from opentelemetry.trace import INVALID_SPAN

THREE = client_batch(3)


@pytest.fixture
async def cluster(tmp_path, cluster_metadata):
    async with DisklessBrokers(tmp_path, cluster_metadata) as brokers:
        await brokers.open(1)
        yield brokers


def named(exporter, name):
    return [span for span in exporter.get_finished_spans() if span.name == name]


def facts(span):
    keys = ("topic", "partition", "start_offset", "end_offset", "kafka.error")
    return tuple(span.attributes.get(f"aquifer.{key}") for key in keys)


@pytest.mark.parametrize("diskless", ["false", "true"])
async def test_spans_name_topic_partition_offsets_and_errors(cluster, monkeypatch, diskless):
    topic = await cluster.create(1, diskless_enable=diskless, diskless_mode="leader")
    exporter = trace_brokers(monkeypatch)

    for count, (acks, version) in enumerate([(0, 9), (1, 13), (-1, 3)], start=1):
        await topic.produce(THREE, acks=acks, version=version)
        await eventually(lambda count=count: len(named(exporter, "produce")) == count)
    await topic.produce(b"short")
    spans = named(exporter, "produce")
    assert [facts(span)[:4] for span in spans] == [
        ("t", 0, 0, 2),
        ("t", 0, 3, 5),
        ("t", 0, 6, 8),
        ("t", 0, None, None),
    ]
    assert [span.status.is_ok for span in spans] == [True, True, True, False]
    if diskless == "true":
        files = [str(coordinates_of(each).file) for each in iter_batches(cluster.log_bytes(1))]
        for name in ("diskless/produce", "diskless/put"):
            assert [span.attributes["aquifer.wal_file"] for span in named(exporter, name)] == files

    unknown = [{"index": index, "records": None if index else THREE} for index in range(200)]
    topics = [("t", [{"index": 0, "records": THREE}]), ("nowhere", unknown)]
    data = [{"name": name, "partition_data": partitions} for name, partitions in topics]
    request = {"transactional_id": None, "acks": 1, "timeout": timedelta(seconds=60)}
    await topic.wire.ask(ApiKey.PRODUCE, 9, request | {"topic_data": data})
    root, batches = named(exporter, "produce")[-1], named(exporter, "produce batch")
    assert (facts(root)[0], root.attributes["aquifer.batches"]) == ("t", 201)
    assert not root.status.is_ok
    assert [span.parent for span in batches] == [root.context] * TRACED_BATCHES.most
    assert [facts(span) for span in batches[:2]] == [
        ("t", 0, 9, 11, None),
        ("nowhere", 0, None, None, "UNKNOWN_TOPIC_OR_PARTITION"),
    ]


async def test_an_unsampled_request_leaves_no_sampled_span(cluster, monkeypatch):
    topic = await cluster.create(1, diskless_enable="true", diskless_mode="leader")
    exporter = trace_brokers(monkeypatch, takes=lambda body: body.acks == 1)
    await topic.produce(THREE, acks=-1)
    await topic.produce(THREE, acks=1)
    await eventually(lambda: named(exporter, "diskless/put"))
    (root,) = named(exporter, "produce")
    assert facts(root)[2] == 3
    assert {span.context.trace_id for span in exporter.get_finished_spans()} == {
        root.context.trace_id
    }


def test_a_put_belongs_to_its_first_sampled_request_and_is_linked_with_the_others(monkeypatch):
    exporter = trace_brokers(monkeypatch)
    first, second = (telemetry.TRACER.start_span("request") for _ in range(2))
    with telemetry.put_span(WalFileId(1, 2, 3, 4), 10, [INVALID_SPAN, first, second, first]):
        pass
    (put,) = named(exporter, "diskless/put")
    assert put.parent == first.context
    assert [link.context for link in put.links] == [second.context]
    assert [link.context for link in second.links] == [put.context]
    assert second.attributes["aquifer.wal_file"] == "1/2-3-4"
