"""Extents and bills from given answers; the expected figures follow from the formulas in docs/use/cost.md."""

from dataclasses import replace

import pytest
from aquifer.broker.v1.broker_log_service_pb2 import LogUsage, RecentTraffic, WalLimits
from aquifer.metadata.v1.kafka_cluster_service_pb2 import ListKafkaBrokersResponse
from aquifer.metadata.v1.remote_store_service_pb2 import RemoteUsage
from aquifer_admin.apache.model import Apache, ApacheCluster
from aquifer_admin.costs.extents import Extent, combine
from aquifer_admin.costs.model import DEFAULT_WAL_LIMITS, Assumptions, estimate_costs
from aquifer_admin.costs.prices import MONTH_S
from aquifer_admin.costs.rates import NoEstimate, Rate
from aquifer_admin.costs.sources import BrokerUsage
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.views.lookup import Clusters
from aquifer_admin.web.templating import load_templates
from aquifer_broker.config.keys.broker_keys import BROKER_DEFINITIONS
from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG
from aquifer_core.cluster_metadata.topology import BrokerInfo, PartitionInfo, TopicInfo
from aquifer_core.ids import KafkaUuid

MIB, GIB = 2**20, 2**30
NOW_MS = 1_800_000_000_000
AGE_S = 102_400
"""At 1 MiB/s, a topic gains 100 GiB in this time. A record has 1 KiB."""
RECORDS_PER_GIB = 2**20
DAY_S = 86_400
HALF_SEGMENT = GIB // 2
TIERED = {"remote.storage.enable": "true"}
DISKLESS = TIERED | {"diskless.enable": "true"}


def log(local_gib=100, tiered_gib=0, **more):
    start = (100 - local_gib) * RECORDS_PER_GIB
    values = {
        "local_log_start_offset": start,
        "log_end_offset": 100 * RECORDS_PER_GIB,
        "highest_remote_offset": tiered_gib * RECORDS_PER_GIB - 1,
        "disk_bytes": local_gib * GIB,
        "local_only_bytes": (100 - tiered_gib) * GIB,
        "growth": {
            "since_ms": NOW_MS - AGE_S * 10 * local_gib,
            "start_offset": start,
            "size_bytes": local_gib * GIB,
        },
        "segment_bytes": GIB,
        "segment_ms": 604_800_000,
    }
    return LogUsage(**values | more)


def id_of(topic):
    return KafkaUuid(topic.encode().ljust(16)[:16])


def segments(topic, count):
    return RemoteUsage(
        partition={"topic_id": str(id_of(topic)), "topic": topic},
        segments=count,
        size_bytes=count * GIB,
        end_offset=count * RECORDS_PER_GIB,
        first_size_bytes=GIB,
        first_end_offset=RECORDS_PER_GIB,
        first_timestamp_ms=NOW_MS - AGE_S * 990,
    )


def extents(topics, remote=(), racks="abc", down=(), shards=()):
    """`topics`: the configs of each, and the log that its three replicas report. By default, retention is just full."""
    info = PartitionInfo(partition=0, replicas=(0, 1, 2), isr=(), leader=0)
    snapshot = Snapshot(
        version=0,
        brokers=[
            BrokerInfo(broker_id=n, incarnation="", rack=rack.strip())
            for n, rack in enumerate(racks)
        ],
        topics=[
            TopicInfo(
                name=name,
                topic_id=id_of(name),
                configs=configs,
                partitions=(replace(info, shard=dict(shards).get(name, 0)),),
            )
            for name, (configs, _) in topics.items()
        ],
    )
    logs = {(str(id_of(name)), 0): each for name, (_, each) in topics.items()}
    brokers = [
        BrokerUsage(broker_id=n, problem="it is down")
        if n in down
        else BrokerUsage(broker_id=n, logs=logs)
        for n in range(len(racks))
    ]
    return combine(
        Clusters(None, snapshot), snapshot.topics, remote, brokers, {"retention.ms": AGE_S * 1000}
    )


def priced(found, **assumed):
    costs = estimate_costs(found, assumptions=Assumptions(**assumed), now_ms=NOW_MS)
    return {each.extents.name: each.estimate or each.no_estimate for each in costs.topics}


def test_each_broker_or_worker_adds_its_uploads():
    found = extents({"t": (DISKLESS, log())})
    puts = {count: priced(found, brokers=count)["t"].current.puts for count in (3, 4, 35)}
    assert puts[3] == priced(found)["t"].current.puts
    assert puts[4] - puts[3] == pytest.approx(4 * 730 * 3600, abs=1)
    assert puts[35] - puts[3] == pytest.approx(32 * 4 * 730 * 3600, abs=1)
    said = " ".join(estimate_costs(found, now_ms=NOW_MS).assumed)
    assert "over 3 broker(s)" in said
    assert "4 partly filled WAL files a second, for 52.56 USD a month" in said


@pytest.mark.parametrize(
    ("storage_zones", "of_leader", "of_all", "said"),
    [
        (["a", "b", "c", ""], 0, 0, None),
        (["a", "a"], 0, 2 / 3, "Storage works in a."),
        (["b", "c"], 1, 1 / 3, "Storage works in b, c."),
        (["", ""], 2 / 3, 2 / 3, "2 storage replica(s) do not set AQUIFER_STORAGE_ZONE"),
        ([], 2 / 3, 2 / 3, "No storage replica is known to work"),
    ],
)
def test_traffic_with_storage_in_another_zone_is_priced(storage_zones, of_leader, of_all, said):
    unasked = extents({"t": ({}, log())})
    found = replace(unasked, storage_zones=storage_zones)
    before, after = priced(unasked)["t"], priced(found)["t"]
    for kind, times in {
        "untiered": 0,
        "tiered": of_leader,
        "diskless": of_leader + 3 * of_all,
    }.items():
        added = getattr(after, kind).cross_zone_bytes - getattr(before, kind).cross_zone_bytes
        assert added == pytest.approx(times * MIB * MONTH_S)
    texts = [text for text in estimate_costs(found, now_ms=NOW_MS).assumed if "torage" in text]
    assert [text.startswith(said) for text in texts] == ([True] if said else [])
    assert priced(found, zones=3) == priced(unasked, zones=3)


@pytest.mark.parametrize(
    ("rack", "preferred", "share"),
    [("a", "a", 0), ("", "a", 0), ("a", "", 1 / 2), ("a", "b", 1), ("", "", 2 / 3)],
)
def test_apache_kafkas_copies_go_to_the_zone_that_its_plugin_reports(rack, preferred, share):
    cluster = ApacheCluster(
        cluster_id="kafka",
        brokers=[BrokerInfo(broker_id=1, incarnation="", rack=rack)],
        reports=[ListKafkaBrokersResponse(report={"broker_id": 1, "zone": preferred})],
    )
    clusters = Clusters(None, Snapshot(version=0), Apache(clusters=[cluster]))
    unasked = extents({}, [segments("t", 100)])
    topic = replace(unasked.topics[0], cluster=clusters.of_kafka[0])
    found = replace(unasked, topics=[topic], clusters=clusters, storage_zones=["a", "a", "b", "c"])
    before, after = (priced(each)["t"].current.cross_zone_bytes for each in (unasked, found))
    assert after - before == pytest.approx(share * MIB * MONTH_S)


def test_a_young_topic_is_priced_at_its_measured_rate():
    growth = {"since_ms": NOW_MS - 30_000, "start_offset": 0, "size_bytes": GIB}
    found = extents({"t": (DISKLESS, log(growth=growth))})

    def costs(window_ms):
        rate = Rate(records_per_s=1024, bytes_per_s=MIB, window_ms=window_ms)
        return estimate_costs(found, now_ms=NOW_MS, measured={str(id_of("t")): rate})

    assert costs(2_000).topics[0].no_estimate is NoEstimate.TOO_LITTLE_DATA
    assert costs(20_000).topics[0].estimate.rate.bytes_per_s == MIB
    assert "priced at their current rate" in " ".join(costs(20_000).assumed)


@pytest.mark.parametrize(
    ("usual_per_s", "more_per_s", "said"),
    [(4, 30 - 12, "30.0 files a second in all"), (1000, 0, "which would cost 394.20 USD")],
)
def test_measured_uploads_are_priced_unless_requests_are_free(usual_per_s, more_per_s, said):
    usual = extents({"t": (DISKLESS, log())})
    limits = WalLimits(puts_per_second=usual_per_s, file_bytes=8 * MIB, segment_ms=600_000)
    periods = [{"start_ms": 0, "wal_puts": 450}, {"start_ms": 15_000}]
    traffic = {0: RecentTraffic(period_ms=15_000, periods=periods)}
    found = replace(usual, wal_limits=[limits], traffic=traffic)
    more = priced(found)["t"].current.puts - priced(usual)["t"].current.puts
    assert more == pytest.approx(more_per_s * MONTH_S, abs=1)
    assert said in " ".join(estimate_costs(found, now_ms=NOW_MS).assumed)


def test_an_untiered_topic_pays_for_replicas_and_traffic():
    topic = priced(extents({"t": ({}, log())}))["t"]
    assert (topic.rate.bytes_per_s, topic.rate.window_ms) == (MIB, AGE_S * 1000)
    bill = topic.current
    assert bill == topic.untiered
    assert (bill.disk_bytes, bill.store_bytes, bill.puts) == (301.5 * GIB, 0, 0)
    assert bill.cross_zone_bytes == pytest.approx(MIB * MONTH_S * (2 + 2 / 3 + 2 / 3))
    assert bill.total_cost == pytest.approx(24.12 + 171.09375)
    assert (topic.tiered.disk_bytes, topic.tiered.store_bytes) == (
        3 * (3600 * MIB + HALF_SEGMENT),
        100 * GIB,
    )
    assert topic.diskless.gets == 12 * 3 * MONTH_S
    assert topic.diskless.puts == pytest.approx((12 + 1 + (5 + 600 / 32) / 600) * MONTH_S)


def test_a_tiered_topic_counts_each_record_once_in_its_alternatives():
    configs = TIERED | {"local.retention.bytes": str(10 * GIB)}
    topic = priced(extents({"t": (configs, log(10, 98))}, [segments("t", 98)]))["t"]
    assert topic.rate.bytes_per_s == pytest.approx(MIB)
    assert (topic.current.disk_bytes, topic.current.store_bytes) == (31.5 * GIB, 100 * GIB)
    assert topic.current.puts == pytest.approx(37 * MONTH_S / 1024, abs=1)
    assert (topic.untiered.disk_bytes, topic.diskless.store_bytes) == (301.5 * GIB, 100 * GIB)


def test_copies_that_a_restarted_broker_has_not_heard_of_count_once():
    unaware = log(10, highest_remote_offset=-1, local_only_bytes=10 * GIB)
    [topic] = extents({"t": (TIERED, unaware)}, [segments("t", 98)]).topics
    assert topic.partitions[0].retained_bytes == 100 * GIB


@pytest.mark.parametrize(
    ("racks", "assumed", "crossings"),
    [
        ("   ", {}, 0),
        ("aab", {}, 1 + 2 / 2),
        ("   ", {"zones": 3}, 2 + 2 * 2 / 3),
        ("abc", {"zones": 1}, 0),
        ("abc", {"consumers": 5}, 2 + 6 * 2 / 3),
    ],
)
def test_traffic_follows_zones_and_consumers(racks, assumed, crossings):
    topic = priced(extents({"t": ({}, log())}, racks=racks), **assumed)["t"]
    assert topic.current.cross_zone_bytes == pytest.approx(crossings * MIB * MONTH_S)


def test_diskless_topics_share_their_uploads_and_an_idle_one_pays_for_none():
    topics = {"a": (DISKLESS, log()), "b": (DISKLESS, log()), "classic": ({}, log())}
    topics["coordinated"] = (DISKLESS | {"diskless.mode": "coordinator"}, log())
    topics["idle"] = (DISKLESS, LogUsage(segment_bytes=GIB, segment_ms=1))
    costs = priced(extents(topics))
    files = {name: each.diskless.gets / 3 / MONTH_S for name, each in costs.items()}
    assert files == {"a": 6, "b": 6, "classic": 6, "coordinated": 12, "idle": 0}
    assert costs["coordinated"].current.puts - costs["a"].current.puts == 7 * MONTH_S
    assert costs["idle"].current.total_cost == 0


def test_each_shard_with_traffic_pays_for_its_mirror():
    def puts(**shards):
        topics = dict.fromkeys("ab", (DISKLESS | {"diskless.mode": "coordinator"}, log()))
        return sum(each.current.puts for each in priced(extents(topics, shards=shards)).values())

    assert puts(b=1) - puts() == pytest.approx(MONTH_S)


def test_an_unprotected_database_costs_a_mirror_upload_for_each_wal_file():
    found = extents({"t": (DISKLESS | {"diskless.mode": "coordinator"}, log())})
    awaited = replace(found, awaits_mirror=True)

    more = priced(awaited)["t"].current.puts - priced(found)["t"].current.puts

    assert more == pytest.approx((12 - 1) * MONTH_S)


def test_topics_that_become_diskless_together_pay_for_their_files_once():
    def costs(configs):
        topics = dict.fromkeys("abc", (configs, log()))
        topics["compacted"] = ({"cleanup.policy": "compact"}, log())
        return estimate_costs(extents(topics), now_ms=NOW_MS)

    def requests(found):
        return found.all_diskless_cost - sum(
            each.diskless.total_cost - each.diskless.request_cost
            if each.diskless
            else each.current.total_cost
            for each in (topic.estimate for topic in found.topics)
        )

    before, after = costs({}), costs(DISKLESS)
    files, copies = 12 * (0.005 + 3 * 0.0004) + 0.005, 3 * (5 + 600 / 32) / 600 * 0.005
    assert requests(before) == pytest.approx((files + copies) * MONTH_S / 1000)
    assert after.all_diskless_cost == pytest.approx(after.total_cost)


@pytest.mark.parametrize(("awaits_mirror", "wal_puts"), [(True, 0), (False, 450)])
def test_a_cluster_of_coordinated_topics_saves_nothing_by_becoming_diskless(
    awaits_mirror, wal_puts
):
    periods = [{"start_ms": 0, "wal_puts": wal_puts}, {"start_ms": 15_000}]
    found = replace(
        extents({"t": (DISKLESS | {"diskless.mode": "coordinator"}, log())}),
        awaits_mirror=awaits_mirror,
        traffic={0: RecentTraffic(period_ms=15_000, periods=periods)},
    )

    costs = estimate_costs(found, now_ms=NOW_MS)

    assert costs.all_diskless_cost == pytest.approx(costs.total_cost)


def test_few_batches_need_few_uploads():
    wal = {"start_offset": 0, "end_offset": 10_240, "size_bytes": 10 * MIB}
    topic = priced(extents({"t": (DISKLESS, log(wal=wal, records_per_batch=1024))}))["t"]
    assert (topic.current.gets, topic.current.store_bytes) == (3 * MONTH_S, 100 * GIB)


def test_a_compacted_topic_has_no_alternative():
    topic = priced(extents({"t": ({"cleanup.policy": "compact"}, log())}))["t"]
    assert (topic.tiered, topic.diskless) == (None, None)
    assert (topic.retention, topic.current.disk_bytes) == (None, 300 * GIB)


def test_segments_of_an_unknown_topic_are_apache_kafkas():
    found = extents({}, [segments("kafka", 100), segments("deleted", 0)])
    [topic] = found.topics
    assert (topic.is_apache_kafka, topic.disk_bytes, topic.wal_bytes) == (True, None, 0)
    assert topic.partitions[0].bucket == Extent(0, 100 * RECORDS_PER_GIB, 100 * GIB)
    cost = priced(found)["kafka"]
    assert (cost.rate.bytes_per_s, cost.current.store_bytes) == (MIB, 7 * DAY_S * MIB)


def test_a_silent_broker_is_named_and_never_counted_as_empty():
    found = extents({"t": (DISKLESS, log())}, down=[0])
    assert found.notices == ["Broker 0 is not counted: it is down."]
    assert not found.is_complete
    assert extents({"t": (DISKLESS, log())}).is_complete
    assert found.topics[0].disk_bytes == 200 * GIB
    found = extents({"t": (DISKLESS, log())}, down=[0, 1, 2])
    assert (found.topics[0].disk_bytes, found.topics[0].wal_bytes) == (None, None)
    assert priced(found)["t"] is NoEstimate.NOT_REPORTED


def test_with_the_metadata_topic_the_size_of_segments_is_estimated():
    found = extents({"t": (TIERED, log(10, 98)), "metadata": ({STATE_CONFIG: "active"}, log())})
    topic = found.topics[1]
    assert topic.partitions[0].bucket == Extent(0, 98 * RECORDS_PER_GIB, None)
    assert (topic.remote_bytes, topic.partitions[0].retained_bytes) == (None, 100 * GIB)
    assert priced(found)["metadata"].tiered is None


def test_the_default_limits_are_the_brokers():
    defaults = {each.name: each.default for each in BROKER_DEFINITIONS}
    assert DEFAULT_WAL_LIMITS.puts_per_second == defaults["diskless.wal.puts.per.second"]
    assert DEFAULT_WAL_LIMITS.file_bytes == defaults["diskless.wal.file.bytes"]
    assert DEFAULT_WAL_LIMITS.segment_ms == defaults["diskless.segment.ms"]


def aged(age_s, **more):
    return log(growth={"since_ms": NOW_MS - age_s * 1000, "size_bytes": 100 * GIB}, **more)


@pytest.mark.parametrize("kind", [{}, TIERED, DISKLESS])
@pytest.mark.parametrize(
    ("configs", "kept", "tail"),
    [
        ({"retention.ms": "2592000000"}, 30 * DAY_S * MIB, HALF_SEGMENT),
        ({"retention.ms": "60000"}, 60 * MIB, HALF_SEGMENT),
        ({"retention.bytes": str(5 * GIB)}, 5 * GIB, HALF_SEGMENT),
        ({"retention.ms": "-1", "retention.bytes": str(500 * GIB)}, 500 * GIB, HALF_SEGMENT),
        ({"retention.ms": "-1"}, 100 * GIB + 365 * DAY_S * MIB, 0),
        ({"retention.ms": str(2**63 - 1)}, 100 * GIB + 365 * DAY_S * MIB, 0),
    ],
)
def test_every_bill_stores_the_rate_times_the_retention(kind, configs, kept, tail):
    topic = priced(extents({"t": (kind | configs, log())}))["t"]
    assert topic.untiered.disk_bytes == 3 * (kept + tail)
    assert topic.tiered.store_bytes == topic.diskless.store_bytes == kept


def test_remote_retention_replaces_that_of_a_tiered_topic():
    configs = TIERED | {"remote.log.retention.minutes": "10000"}
    bill = priced(extents({"t": (configs, log())}))["t"].current
    assert (bill.disk_bytes, bill.store_bytes) == (301.5 * GIB, 600_000 * MIB)


def test_tiering_saves_only_with_the_local_retention_that_is_named():
    found = extents(
        {
            "before": ({}, log()),
            "bare": (TIERED, log()),
            "advised": (TIERED | {"local.retention.ms": "3600000"}, log(segment_ms=3_600_000)),
            "stopped": (TIERED | {"remote.log.copy.disable": "true"}, log()),
        }
    )
    costs = priced(found)
    assert costs["advised"].current == costs["before"].tiered
    assert costs["bare"].current.disk_bytes == costs["before"].current.disk_bytes
    assert costs["stopped"].current == costs["before"].current
    assert "local.retention.ms=1h" in " ".join(estimate_costs(found, now_ms=NOW_MS).assumed)


@pytest.mark.parametrize(
    "young",
    [aged(0), aged(300), aged(3599), aged(-600), aged(59, log_start_offset=5), log(growth=None)],
)
def test_too_short_a_window_gives_no_figure(young):
    costs = estimate_costs(extents({"t": ({}, young)}), now_ms=NOW_MS)
    assert (costs.topics[0].estimate, costs.total_cost, costs.all_diskless_cost) == (None,) * 3
    assert costs.omissions[0].startswith("No estimate for t: too little data")


def test_a_topic_that_never_holds_an_hour_is_estimated_with_a_caution():
    costs = estimate_costs(extents({"t": ({}, aged(300, log_start_offset=5))}), now_ms=NOW_MS)
    assert costs.topics[0].estimate.rate.window_ms == 300_000
    assert "less than an hour" in costs.assumed[-1]


def test_an_idle_topic_pays_only_for_what_it_keeps():
    idle = log(growth={"since_ms": NOW_MS - DAY_S * 1000, "start_offset": 100 * RECORDS_PER_GIB})
    topic = priced(extents({"t": ({"retention.ms": "-1"}, idle)}))["t"]
    assert topic.current.total_cost == pytest.approx(300 * 0.08)
    assert topic.tiered.total_cost == topic.diskless.total_cost == pytest.approx(100 * 0.023)


def test_apache_kafkas_rate_needs_two_segments_and_its_retention_shows_once_it_deletes():
    expiring = segments("expiring", 100)
    expiring.start_offset = 5
    costs = priced(extents({}, [segments("new", 1), expiring]))
    assert costs["new"] is NoEstimate.TOO_LITTLE_DATA
    assert costs["expiring"].current.store_bytes == 99 * GIB


@pytest.mark.parametrize(
    ("logs", "down", "value", "note"),
    [
        ([log()], [], "195.21", "USD a month"),
        ([log(), aged(5)], [], "195.21", "for 1 of 2 topics"),
        ([log()], [0, 1, 2], "-", "too little data"),
        ([LogUsage(), aged(5)], [], "-", "too little data"),
        ([LogUsage()], [], "0.00", "USD a month"),
    ],
)
def test_the_consoles_total_says_what_it_leaves_out(logs, down, value, note):
    found = extents({f"t{n}": ({}, each) for n, each in enumerate(logs)}, down=down)
    parts = load_templates().get_template("parts.html").module
    shown = parts.cost_figure(estimate_costs(found, now_ms=NOW_MS))
    assert f">{value}<" in shown
    assert note in shown
