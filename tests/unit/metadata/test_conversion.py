"""The configs and the phases of a topic's conversion."""

import gzip
from dataclasses import replace

import pytest
from aquifer_core.cluster_metadata.hand_over import HandOver, SealedLog, latest_logs
from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG
from aquifer_core.cluster_metadata.topology import (
    CONVERSION_FEATURE,
    BrokerInfo,
    PartitionInfo,
    TopicInfo,
)
from aquifer_core.config.conversion import CONVERSION, Conversion, Phase, Wait, conversion_of
from aquifer_core.config.declared import configs_to_store, declared_configs
from aquifer_core.config.topic import check_topic_configs, diskless_mode
from aquifer_core.errors import CorruptDataError, InvalidConfigurationError
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.logs import NO_LOG
from aquifer_metadata.domain.conversion.admission import check_convertible, check_copies_redundant
from aquifer_metadata.domain.conversion.pending import finding
from aquifer_metadata.domain.conversion.phases import limit_ms, next_phase, retry_delay_ms
from aquifer_metadata.domain.conversion.ports import ConversionStatus, Report
from fixtures.conversion import COORDINATED

SINCE_MS = 10**12
SEALED = str(Conversion(phase=Phase.SEALED, since_ms=SINCE_MS))
BROKER = BrokerInfo(broker_id=1, incarnation="", features=(CONVERSION_FEATURE,))
TOPIC = TopicInfo(
    topic_id=KafkaUuid.random(),
    name="t",
    partitions=tuple(
        PartitionInfo(partition=each, replicas=(1, 2), isr=(1,), leader=1, leader_epoch=5)
        for each in range(2)
    ),
)


def situation(phase, elapsed_ms=1_000, failures=0, last=(), **fields):
    """Both partitions are done, unless `last` changes the report of the second."""
    failed_in = Phase.SEALED if failures else Phase.WAITING
    conversion = Conversion(phase=phase, failures=failures, failed_in=failed_in, since_ms=SINCE_MS)
    done = Report(
        key=NO_LOG,
        conversion=str(conversion),
        leader_epoch=5,
        waits_for=Wait.NOTHING,
        tiered_offset=3,
        target_offset=9,
        changed_ms=SINCE_MS,
    )
    return ConversionStatus(
        topic=TOPIC,
        conversion=conversion,
        now_ms=SINCE_MS + elapsed_ms,
        reports={0: done, 1: replace(done, **dict(last))},
        **{"brokers": [BROKER]} | fields,
    )


def test_the_stored_topic_stays_leader_based_while_users_see_their_request():
    stored = configs_to_store(COORDINATED, {}, COORDINATED)
    assert (diskless_mode(stored), conversion_of(stored)) == ("leader", Conversion())
    assert declared_configs(stored) == COORDINATED


@pytest.mark.parametrize(
    ("change", "continues"),
    [
        ({"retention.ms": "1"}, True),
        ({"diskless.mode": "coordinator"}, True),
        ({"diskless.mode": "coordinator", CONVERSION: None}, True),
        ({"diskless.mode": "leader"}, False),
    ],
)
def test_a_change_of_configs_keeps_the_phase_or_cancels(change, continues):
    before = {"diskless.enable": "true", CONVERSION: SEALED}
    applied = {key: value for key, value in (before | change).items() if value}
    stored = configs_to_store(applied, before, change)
    assert (diskless_mode(stored), stored.get(CONVERSION)) == (
        "leader",
        SEALED if continues else None,
    )


@pytest.mark.parametrize("before", [None, {}, COORDINATED])
def test_nobody_can_set_a_phase(before):
    given = (before or {}) | {CONVERSION: SEALED}
    assert CONVERSION not in configs_to_store(given, before, given)


def test_free_text_under_the_key_is_no_conversion():
    assert conversion_of({CONVERSION: "planned, for March"}) is None


@pytest.mark.parametrize(
    "fields", [{"name": "__consumer_offsets"}, {"configs": {STATE_CONFIG: "active"}}]
)
def test_internal_topics_are_refused(fields):
    with pytest.raises(InvalidConfigurationError, match="internal topic"):
        check_convertible(replace(TOPIC, **fields), [BROKER])


def test_a_broker_without_tiering_counts_if_it_runs_or_has_a_replica():
    older = [
        BrokerInfo(broker_id=broker_id, incarnation="", alive=broker_id == 3)
        for broker_id in (2, 3, 4)
    ]
    with pytest.raises(InvalidConfigurationError, match=r"brokers \[2, 3\]"):
        check_convertible(TOPIC, [BROKER, *older])


def test_the_phases_follow_each_other():
    assert next_phase(situation(Phase.WAITING, SINCE_MS)).phase is Phase.TIERING
    assert next_phase(situation(Phase.TIERING)).phase is Phase.DRAINING
    assert next_phase(situation(Phase.DRAINING)).phase is Phase.SEALED
    assert next_phase(situation(Phase.SEALED)) is None


@pytest.mark.parametrize(
    "now",
    [
        situation(Phase.WAITING, failures=1),
        situation(Phase.TIERING, 10**9, last={"waits_for": Wait.TIERING}),
        situation(Phase.DRAINING, transactions=1),
        situation(Phase.DRAINING, 0),
        situation(Phase.SEALED, last={"waits_for": Wait.REPLICAS}),
        situation(Phase.SEALED, last={"leader_epoch": 4}),
        situation(Phase.SEALED, last={"conversion": SEALED}, failures=1),
        situation(Phase.SEALED, has_coordinator=False),
        situation(Phase.SEALED, is_recovering=True),
        situation(Phase.SEALED, brokers=[replace(BROKER, features=())]),
    ],
)
def test_a_phase_lasts_while_anything_is_missing(now):
    assert next_phase(now) == now.conversion


@pytest.mark.parametrize("elapsed_ms", [5_001, -5_001])
@pytest.mark.parametrize(
    ("phase", "following"),
    [
        (Phase.TIERING, Phase.TIERING),
        (Phase.DRAINING, Phase.WAITING),
        (Phase.SEALED, Phase.WAITING),
    ],
)
def test_a_late_attempt_is_given_up_and_the_next_gets_longer(phase, following, elapsed_ms):
    after = next_phase(situation(phase, elapsed_ms))
    assert (after.phase, after.failed_in, limit_ms(after)) == (following, phase, 10_000)


def test_a_hopeless_conversion_holds_producers_up_rarely():
    hopeless = Conversion(failures=1_000)
    assert (limit_ms(hopeless), retry_delay_ms(hopeless)) == (30_000, 600_000)


@pytest.mark.parametrize(
    ("now", "cause"),
    [
        (situation(Phase.TIERING, 299_000, last={"waits_for": Wait.TIERING}), None),
        (
            situation(
                Phase.TIERING,
                10**9,
                last={"waits_for": Wait.TIERING, "changed_ms": SINCE_MS + 10**9},
            ),
            None,
        ),
        (situation(Phase.WAITING, failures=5), None),
        (
            situation(Phase.TIERING, 300_000, last={"waits_for": Wait.TIERING}),
            "partition 1: offsets 3-8",
        ),
        (situation(Phase.TIERING, 300_000, last={"leader_epoch": 4}), "broker 1, has not reported"),
        (situation(Phase.WAITING, failures=6), "attempt 6 was given up"),
        (situation(Phase.WAITING, has_coordinator=False), "no batch coordinator"),
    ],
)
def test_only_a_conversion_without_progress_is_a_finding(now, cause):
    found = finding(now)
    assert found is None if cause is None else cause in found.cause


def compacted(now, **configs):
    configs |= {"cleanup.policy": "compact", CONVERSION: str(now.conversion)}
    whole = {number: replace(each, has_whole_log=True) for number, each in now.reports.items()}
    return replace(now, topic=replace(TOPIC, configs=configs), reports=whole)


@pytest.mark.parametrize("change", [{"has_whole_log": False}, {"leader_epoch": 4}])
def test_cancelling_is_neither_proposed_nor_allowed_if_it_may_delete_an_only_copy(change):
    now = compacted(situation(Phase.WAITING, failures=6))
    check_copies_redundant(now, {0, 1})
    assert "--unset diskless.enable --unset diskless.mode" in finding(now).remedy

    now = replace(now, reports=now.reports | {1: replace(now.reports[1], **change)})
    check_copies_redundant(now, {0})
    with pytest.raises(InvalidConfigurationError, match="segments of partition 1"):
        check_copies_redundant(now, {0, 1})
    assert "--unset" not in finding(now).remedy


def test_no_refusal_proposes_to_delete_the_segments_of_a_compacted_topic():
    before = {"cleanup.policy": "compact", "remote.storage.enable": "true"}
    for change in (COORDINATED, {"segment.ms": "1"}):
        with pytest.raises(InvalidConfigurationError, match=r"retention\.ms=-1") as refused:
            check_topic_configs(configs_to_store(before | change, before, change), before=before)
        assert "remote.storage.enable" not in refused.value.message


def test_a_hand_over_is_read_back_unless_it_is_damaged():
    hand_over = HandOver(
        version=7, topic_id=TOPIC.topic_id, topic="t", configs={}, logs=[SealedLog(1, 5, 3, 9)]
    )
    data = hand_over.encode()
    assert HandOver.decode(data) == hand_over
    wrong_checksum = data[:-5] + bytes([data[-5] ^ 1]) + data[-4:]
    for damaged in (b"", data[:-1], wrong_checksum, gzip.compress(b"[]")):
        with pytest.raises(CorruptDataError):
            HandOver.decode(damaged)


def test_the_last_hand_over_of_a_log_counts_even_if_the_versions_are_equal():
    """A sealed log can still get a marker."""
    early, late = (
        HandOver(version=7, topic_id=TOPIC.topic_id, topic="t", configs={}, logs=[log])
        for log in (SealedLog(1, 5, 9, 9), SealedLog(1, 5, 9, 10))
    )
    for found in ([early, late], [late, early]):
        assert list(latest_logs(found).values()) == late.logs
