"""The embedded collector: its queries over gRPC, and its memory."""

import asyncio
import gc
import tracemalloc

import grpc
import pytest
from aquifer_admin.traces.client import TraceQueries
from aquifer_admin.traces.values import Activity, Records
from aquifer_core.bounds.text import COLLECTED_SPANS
from aquifer_core.errors import UnavailableError
from aquifer_standalone.trace_collector import TraceCollector
from aquifer_standalone.traces.spans import span_of
from aquifer_standalone.traces.store import TraceStore
from fixtures.stack.spans import records, send, span


@pytest.fixture
async def collector():
    async with TraceCollector() as running:
        yield running


@pytest.fixture
async def queries(collector):
    async with TraceQueries(collector.endpoint, timeout_s=60) as client:
        yield client


def ids(*spans):
    return [each.trace_id.hex() for each in spans]


async def test_recent_traces_by_topic_activity_and_outcome(collector, queries):
    copy = span("copy", topic="orders", partition=0)
    failed = span("remote read", error="no", **records(0, 9, topic="<b>é"))
    produces = [span("produce", **records(n, n)) for n in range(5)]
    await send(collector, span("copy segment", copy, **records(0, 99)), copy, failed, *produces)

    async def recent(*topic, **options):
        return [each.trace_id for each in await queries.recent(*topic, **options)]

    assert await recent() == ids(*produces[::-1], failed, copy)
    assert await recent("orders", limit=3) == ids(produces[4], produces[3], copy)
    assert await recent("<b>é") == await recent(failed_only=True) == ids(failed)
    assert await recent("order") == await recent(limit=-1) == []
    (found,) = await queries.recent(activity=Activity.COPY)
    assert (found.name, found.span_count, found.ok) == ("copy", 2, True)
    assert found.records == (Records(topic="orders", partition=0, start_offset=0, end_offset=99),)


async def test_one_trace_as_a_waterfall(collector, queries):
    root = span("root")
    first, second = span("first", root, odd=float("nan"), text="7"), span("second", root, count=7)
    inner = span("inner", first, error="it broke")
    await send(collector, inner, second, first, root, first)

    detail = await queries.trace(root.trace_id.hex())
    rows = [(row.depth, row.name, row.start_ms, row.error) for row in detail.spans]
    assert rows == [
        (0, "root", 0, ""),
        (1, "first", 1, ""),
        (2, "inner", 3, "it broke"),
        (1, "second", 2, ""),
    ]
    assert detail.spans[1].attributes == {"aquifer.odd": "nan", "aquifer.text": "7"}
    assert detail.spans[3].attributes == {"aquifer.count": 7}
    assert (detail.summary.duration_ms, detail.summary.ok, detail.omitted_spans) == (8, False, 0)
    for unknown in ("", "not a trace id", "0" * 32):
        assert (await queries.trace(unknown), await queries.related(unknown)) == (None, [])


async def test_related_traces_share_offsets_an_object_or_a_link(collector, queries):
    produce = span("produce", **records(95, 104), wal_file="1/2-3-4")
    related = [
        span("copy segment", **records(0, 95), segment_id="S"),
        span("remote read", **records(100, 300)),
        span("diskless/read", **records(0, 9, topic="other"), wal_file="1/2-3-4"),
        span("diskless/put", link=produce),
    ]
    same_segment = span("remote read", **records(0, 94), segment_id="S")
    await send(
        collector,
        produce,
        *related,
        same_segment,
        span("copy segment", **records(95, 104, partition=1)),
        span("copy segment", **records(95, 104, topic_id="second")),
        span("copy", topic="orders", partition=0),
    )
    found = await queries.related(produce.trace_id.hex())
    assert [each.summary.trace_id for each in found] == ids(*related)
    assert [each.shared for each in found] == [
        "offset 95 of orders-0",
        "offsets 100 to 104 of orders-0",
        "WAL file 1/2-3-4",
        "a span link",
    ]
    for each in related:
        back = await queries.related(each.trace_id.hex())
        assert back[0].summary.trace_id == produce.trace_id.hex()


async def test_an_idle_client_may_ping(collector):
    pinging = [
        ("grpc.keepalive_time_ms", 50),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.http2.min_time_between_pings_ms", 50),
    ]
    address = collector.endpoint.removeprefix("http://")
    async with grpc.aio.insecure_channel(address, pinging) as channel:
        await channel.channel_ready()
        await asyncio.sleep(5)  # gRPC pings once a second at most, and tolerates three
        assert channel.get_state() is grpc.ChannelConnectivity.READY


async def test_a_huge_trace_keeps_its_root_and_counts_the_rest(collector, queries):
    root = parent = span("root")
    chain = [parent := span("step", parent, text='"' * 600) for _ in range(COLLECTED_SPANS.most)]
    await send(collector, *chain, root)
    detail = await queries.trace(root.trace_id.hex())
    assert detail.spans[0].name == "root"
    assert len(detail.spans) > 1000
    assert len(detail.spans) + detail.omitted_spans == detail.summary.span_count == len(chain) + 1


async def test_spans_that_are_each_others_parents_break_no_query(collector, queries):
    looped = span("looped")
    looped.parent_span_id = looped.span_id
    await send(collector, looped)
    assert [each.name for each in await queries.recent()] == ["looped"]
    assert (await queries.trace(looped.trace_id.hex())).omitted_spans == 1


@pytest.mark.parametrize("text", ["", "x" * 4000, "🌊" * 1000], ids=["none", "ascii", "wide"])
def test_memory_is_bounded_and_produces_do_not_displace_a_copy(text):
    budget, copy = 1 << 20, span("copy segment", **records(0, 99))
    produces = [span("produce", **records(n, n), wal_file=f"{n}", text=text) for n in range(1000)]
    tracemalloc.start()
    try:
        store = TraceStore(budget)
        for each in (copy, *produces):
            store.add(span_of("broker", each))
        kept = [int(each.trace_id, 16) for each in store]
        gc.collect()
        used = tracemalloc.get_traced_memory()[0]
        del store
        used -= tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert budget / 2 < used < budget
    assert kept == [int.from_bytes(each.trace_id) for each in (copy, *produces[1 - len(kept) :])]


async def test_errors_name_the_address_and_the_remedy(collector):
    port = int(collector.endpoint.rpartition(":")[2])
    with pytest.raises(OSError, match=f"cannot listen on 127.0.0.1:{port}; stop"):
        await TraceCollector(port).__aenter__()

    other = grpc.aio.server()
    address = f"127.0.0.1:{other.add_insecure_port('127.0.0.1:0')}"
    await other.start()
    async with TraceQueries(address, timeout_s=60) as queries:
        try:
            with pytest.raises(UnavailableError, match="not the collector of aquifer-standalone"):
                await queries.recent()
        finally:
            await other.stop(None)
        with pytest.raises(UnavailableError, match=f"{address}: .*aquifer-standalone status"):
            await queries.recent()


async def test_a_secured_collector_shows_traces_only_to_holders_of_a_token(tmp_path):
    viewer, other = tmp_path / "viewer.token", tmp_path / "other.token"
    viewer.write_text("v" * 32)
    other.write_text("o" * 32)
    async with TraceCollector(token_files=[viewer]) as collector:
        await send(collector, sent := span("produce"))
        [trace_id] = ids(sent)
        async with TraceQueries(collector.endpoint, timeout_s=60, token_file=viewer) as queries:
            assert [each.trace_id for each in await queries.recent()] == [trace_id]
        for file in (None, other):
            async with TraceQueries(collector.endpoint, timeout_s=60, token_file=file) as queries:
                for ask in (queries.recent, queries.trace, queries.related):
                    with pytest.raises(UnavailableError, match="token file"):
                        await ask(trace_id)
