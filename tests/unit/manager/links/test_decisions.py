"""A link's decisions about history, gaps, tombstones, configs and how far a copy is behind."""

import pytest
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.links import Check
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.formats.batches.control_records import (
    ControlRecordType,
    EndTxnMarker,
    encode_end_txn_batch,
)
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.batches.records import Record, encode_batch
from aquifer_manager.domain.links import checklist, tombstones
from aquifer_manager.domain.links.completeness import Completeness
from aquifer_manager.domain.links.configs import LinkedConfigs, SourceConfig
from aquifer_manager.domain.links.history import has_lost_end, lost_offset, may_be_emptied

LONG_MAX = str(2**63 - 1)


def configs(**values):
    return LinkedConfigs.of(
        SourceConfig(key.replace("_", "."), text, True) for key, text in values.items()
    )


def batches(text):
    """Each word has one offset: `a=1` is a record, `a=` a tombstone, `a=1?` part of a transaction, and `-` a gap."""
    for offset, word in enumerate(text.split()):
        if word in ("COMMIT", "ABORT"):
            marker = EndTxnMarker(control_type=ControlRecordType[word], coordinator_epoch=0)
            fields = {"producer_id": 7, "producer_epoch": 0, "partition_leader_epoch": 0}
            yield RecordBatch(
                encode_end_txn_batch(marker, base_offset=offset, timestamp_ms=1, **fields)
            )
        elif word != "-":
            key, value = word.rstrip("?").encode().split(b"=")
            record = Record(offset=offset, timestamp_ms=1, key=key, value=value or None)
            producer = {
                "producer_id": 7,
                "producer_epoch": 0,
                "base_sequence": 0,
                "is_transactional": True,
            }
            yield RecordBatch(encode_batch([record], **(producer if word.endswith("?") else {})))


@pytest.mark.parametrize(
    ("copy", "source", "is_outdated"),
    [
        ("a=1 - b=1", "a=1 - b=1", False),
        ("a=1 b=1 a=2", "- b=1 a=2", False),
        ("a=1 b=1 a=", "- b=1 -", False),
        ("a=1 b=1", "- b=1 a=", False),
        ("a=1? ABORT b=1", "- ABORT b=1", False),
        ("a=1 a=2? COMMIT", "- a=2? COMMIT", False),
        ("a=1 - b=1", "- - b=1", True),
        ("a=1 a=2 - b=1", "- - - b=1", True),
        ("a=1 - a=2? ABORT", "- - a=2? ABORT", True),
        ("a=1? COMMIT - b=1", "- - - b=1", True),
        ("a=1 b=1", "- b=1 - c=1", True),
    ],
)
def test_a_copy_is_outdated_if_a_removed_value_has_no_successor(copy, source, is_outdated):
    comparison, theirs = tombstones.Comparison(0, 0), list(batches(source))

    comparison.compare(batches(copy), theirs, len(copy.split()))
    comparison.compare(theirs, theirs, len(source.split()))

    assert comparison.is_outdated(0) is is_outdated
    assert not comparison.is_outdated(2)


def test_a_comparison_gives_up_before_it_takes_too_much_memory(monkeypatch):
    monkeypatch.setattr(tombstones, "_MAX_KEYS", 2)
    comparison = tombstones.Comparison(0, 0)

    comparison.compare(batches("a=1 b=1 c=1"), (), 3)

    assert comparison.is_hopeless
    assert comparison.is_outdated(100)


def test_a_copy_is_as_old_as_the_first_record_that_it_lacks():
    completeness = Completeness(0)
    completeness.saw(10, 1_000)
    for second in range(2, 1_000):
        completeness.saw(10 * second, 1_000 * second)
        completeness.reached(10)
    assert completeness.complete_ms == 1_000

    completeness.reached(9_989)
    assert 1_000 < completeness.complete_ms <= 998_000
    completeness.reached(9_990)
    assert completeness.complete_ms == 999_000


@pytest.mark.parametrize(
    ("source", "leader_epoch", "epoch_end", "had_diverged", "lost"),
    [
        (range(20), 4, (3, 15), False, None),
        (range(20), 4, (3, 8), False, 8),
        (range(20), 4, (2, 15), False, 9),
        (range(7), 4, (-1, -1), False, 7),
        (range(20), 2, None, False, 9),
        (range(15, 20), 4, None, False, None),
        (range(15, 20), 4, None, True, 9),
    ],
)
def test_a_source_must_have_the_last_epoch_of_the_copy_to_its_end(
    source, leader_epoch, epoch_end, had_diverged, lost
):
    copy = SourceRange(0, 10, last_epoch=3)

    assert lost_offset(copy, source, leader_epoch, epoch_end, had_diverged=had_diverged) == lost


@pytest.mark.parametrize(
    "switch", ["remote.storage.enable", "confluent.tier.enable", "redpanda.remote.read"]
)
def test_a_tiered_source_that_returns_nothing_may_only_be_slow(switch):
    assert may_be_emptied(configs(cleanup_policy="compact", **{switch: "false"}))
    assert not may_be_emptied(configs(cleanup_policy="compact", **{switch: "true"}))
    assert not may_be_emptied(configs(cleanup_policy="delete"))


def test_configs_keep_their_meaning():
    copied = configs(
        message_timestamp_difference_max_ms="5000",
        message_timestamp_before_max_ms="100",
        message_timestamp_after_max_ms=LONG_MAX,
        retention_bytes="-2",
    ).copied

    assert [copied[f"message.timestamp.{side}.max.ms"] for side in ("before", "after")] == [
        "100",
        "5000",
    ]
    assert copied["retention.bytes"] == "-1"


def test_a_config_that_this_cluster_lacks_is_an_item_until_it_is_accepted():
    items = checklist.unknown_configs(
        {"t": configs(vendor_schema_validation="true", segment_ms="1").unknown}
    )

    assert [item.text for item in checklist.shortlist(items)] == [
        "these configs will have no effect here: vendor.schema.validation of t"
    ]
    assert checklist.shortlist(items, ["configs"]) == []


def test_many_items_of_one_kind_hide_no_other():
    items = [checklist.passing(f"topic {number} lags") for number in range(500)]

    shown = checklist.shortlist([*items, *checklist.active_groups(["billing"])])

    assert [item.kind for item in shown] == [Check.RECORDS] * 11 + [Check.MEMBERS]
    assert shown[10].text.startswith("490 more")


def test_records_left_behind_are_named_by_partition():
    """The first partition has lost as many at the source, and the last is new."""
    found = checklist.left_behind("t", [10, 10], [range(5), range(15), range(2)])

    assert found == (7, "offsets 0-1 of t-2, 10-14 of t-1")


@pytest.mark.parametrize("accepted", [False, True])
@pytest.mark.parametrize(("source_start", "lost"), [(0, "3-5"), (5, "5-5"), (6, None)])
def test_a_gap_counts_for_as_long_as_the_source_has_its_offsets(accepted, source_start, lost):
    copy = SourceRange(0, 9, gaps=(Gap(0, 3, 6, accepted),))

    item = checklist.lost_here("t", 0, copy, source_start)

    text = f"partition 0 has lost the offsets {lost} here, which the source still has"
    assert (item and (item.kind, item.text)) == (lost and (Check.RECORDS, text))


@pytest.mark.parametrize(
    ("start", "end", "is_lost"), [(0, 6, True), (5, 6, True), (0, 7, False), (6, 6, False)]
)
def test_a_copy_has_lost_its_end_if_a_gap_has_its_last_offset(start, end, is_lost):
    assert has_lost_end(SourceRange(start, end, gaps=(Gap(0, 3, 6),))) is is_lost
