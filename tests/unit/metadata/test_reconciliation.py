"""Which topics and replicas a recovery derives from the manifest, the disks and the segments."""

import gzip
import json

import pytest
from aquifer_core.cluster_metadata.recovery import LocalLog
from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo, TopicInfo
from aquifer_core.config.topic import is_converting_compacted, may_have_placeholders
from aquifer_core.errors import CorruptDataError, InvalidRequestError
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.adapters.postgres.recovery.manifest import decode, encode
from aquifer_metadata.domain.recovery.ports import LogReport
from aquifer_metadata.domain.recovery.reconciliation import (
    EPOCH_GAP,
    RemotePartition,
    gather_evidence,
    recovered_topics,
    select_topics,
)
from aquifer_metadata.domain.recovery.trash import TrashedTopic, revised

OLD, NEW = KafkaUuid(b"o" * 16), KafkaUuid(b"n" * 16)
DAY_MS = 86_400_000
MANIFEST = {
    "format": 1,
    "cluster_id": "c",
    "version": 3,
    "next_producer_id": 9,
    "brokers": [1],
    "topics": [],
}


def known(replicas=(1,), epoch=0, configs=None):
    partition = PartitionInfo(
        partition=0, replicas=replicas, isr=(), leader=NO_LEADER, leader_epoch=epoch
    )
    return TopicInfo(topic_id=OLD, name="t", partitions=(partition,), configs=configs or {})


def on_disk(broker_id, topic_id=OLD, partition=0, epoch=0, **more):
    log = LocalLog(
        topic="t", topic_id=str(topic_id), partition=partition, leader_epoch=epoch, **more
    )
    return LogReport(broker_id=broker_id, cluster_id="c", logs=[log])


def stray(broker_id, topic_id=OLD, **more):
    logs = on_disk(broker_id, topic_id, **more).logs
    return LogReport(broker_id=broker_id, cluster_id="c", logs=[], strays=logs)


def remote(topic_id=OLD, **fields):
    fields = {"partition": 0, "leader_epoch": 0, "copied_ms": 1} | fields
    return RemotePartition(topic_id=topic_id, topic="t", **fields)


def recover(restored=(), reports=(), segments=(), excluded=(), *, brokers=(1, 2, 3), unproven=()):
    return recovered_topics(select_topics(restored, reports, segments, excluded, unproven), brokers)


@pytest.mark.parametrize(
    ("assigned", "holders", "brokers", "replicas"),
    [
        ((2, 1), (1, 2), (1, 2, 3), (2, 1)),
        ((2, 1), (), (1, 2, 3), (2, 1)),
        ((1,), (3,), (1, 2, 3), (3,)),
        ((1,), (1, 3), (1, 2, 3), (1, 3)),
        ((1, 2), (2,), (2, 7), (2, 7)),
        ((1, 2, 3), (), (7,), (7,)),
    ],
)
def test_every_holder_of_a_log_is_a_replica(assigned, holders, brokers, replicas):
    (topic,) = recover([known(assigned)], list(map(on_disk, holders)), brokers=brokers)
    assert (topic.partitions[0].replicas, topic.partitions[0].leader) == (replicas, NO_LEADER)


@pytest.mark.parametrize("epochs", [(9, 1, 1), (1, 9, 1), (1, 1, 9)])
def test_the_leader_epoch_exceeds_every_source(epochs):
    (topic,) = recover(
        [known(epoch=epochs[0])], [on_disk(1, epoch=epochs[1])], [remote(leader_epoch=epochs[2])]
    )
    assert topic.partitions[0].leader_epoch == 9 + EPOCH_GAP


def test_partitions_and_tiering_added_after_the_manifest_are_found():
    (topic,) = recover([known((1, 2))], [on_disk(3, partition=1)], [remote(partition=3)])
    assert [len(each.replicas) for each in topic.partitions] == [2, 2, 2, 2]
    assert topic.configs["remote.storage.enable"] == "true"


def test_leftover_segments_do_not_switch_tiering_back_on():
    off = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
    (topic,) = recover([known(configs=off)], segments=[remote()])
    assert topic.configs["remote.storage.enable"] == "false"


@pytest.mark.parametrize(
    ("evidence", "expected"),
    [
        ({"restored": [known()], "reports": [on_disk(1, NEW)], "segments": [remote()]}, [NEW]),
        (
            {"restored": [known()], "reports": [on_disk(1, modified_ms=DAY_MS), on_disk(2, NEW)]},
            [OLD],
        ),
        (
            {
                "restored": [known()],
                "reports": [on_disk(1, modified_ms=60_000), on_disk(2, NEW)],
                "segments": [remote()],
            },
            [NEW],
        ),
        ({"reports": [on_disk(1, modified_ms=1), on_disk(2, NEW, modified_ms=2)]}, [NEW]),
        ({"restored": [known()], "reports": [on_disk(1, "")]}, [OLD]),
        ({"segments": [remote(), remote(NEW, copied_ms=2)]}, [NEW]),
        ({"reports": [on_disk(1)], "segments": [remote()], "excluded": [OLD]}, []),
        ({"segments": [remote(has_leader=True)]}, []),
        ({"segments": [remote()], "unproven": [OLD]}, []),
        ({"reports": [on_disk(1)], "segments": [remote()], "unproven": [OLD]}, [OLD]),
        (
            {
                "restored": [known()],
                "segments": [remote(), remote(NEW, copied_ms=2)],
                "unproven": [NEW],
            },
            [OLD],
        ),
        ({"reports": [stray(1)]}, [OLD]),
        ({"reports": [stray(1)], "excluded": [OLD]}, []),
        ({"restored": [known()], "reports": [stray(1, NEW, modified_ms=DAY_MS)]}, [OLD]),
        ({"reports": [on_disk(1), stray(2, NEW, modified_ms=DAY_MS)]}, [OLD]),
    ],
    ids=[
        "recreated",
        "forgotten deletion",
        "recreated while a broker with a fast clock was down",
        "recreated twice",
        "unreadable id",
        "newest copy",
        "deleted",
        "Apache Kafka",
        "unproven",
        "proven by a log",
        "neighbour with the same name",
        "stray",
        "deleted stray",
        "stray of a restored name",
        "stray of a name in use",
    ],
)
def test_one_id_is_chosen_for_a_name(evidence, expected):
    assert [each.topic_id for each in recover(**evidence)] == expected


@pytest.mark.parametrize(
    ("others", "segments", "holders"),
    [
        ([], [], {2}),
        ([on_disk(1, epoch=EPOCH_GAP, empty=True)], [], {2}),
        ([on_disk(1)], [], {1}),
        ([], [remote(leader_epoch=4)], set()),
    ],
    ids=["no log", "empty log", "log with records", "later leader"],
)
def test_a_stray_stands_in_only_for_a_partition_without_records(others, segments, holders):
    (topic,) = select_topics([known()], [*others, stray(2, epoch=3)], segments, ())
    assert set(topic.local.get(0, ())) == holders


@pytest.mark.parametrize("restored", [[], [known()]])
def test_a_log_with_placeholders_makes_its_topic_tiered(restored):
    (topic,) = recover(restored, [on_disk(1, diskless=True)])
    assert topic.configs["remote.storage.enable"] == "true"
    assert may_have_placeholders(topic.configs)


def test_a_topic_from_segments_alone_has_unlimited_retention():
    (topic,) = recover(segments=[remote()])
    assert topic.configs["retention.ms"] == topic.configs["retention.bytes"] == "-1"


def test_a_manifest_may_have_unknown_fields_but_not_a_newer_format():
    assert decode(gzip.compress(json.dumps(MANIFEST | {"later": []}).encode())).version == 3
    with pytest.raises(InvalidRequestError, match="format 3"):
        decode(gzip.compress(b'{"format": 3}'))


def test_a_truncated_or_altered_manifest_is_detected():
    data = encode(decode(gzip.compress(json.dumps(MANIFEST).encode())))
    for position in range(10, len(data)):
        altered = data[:position] + bytes([data[position] ^ 0xFF]) + data[position + 1 :]
        for damaged in (altered, data[:position]):
            with pytest.raises(CorruptDataError):
                decode(damaged)


WHOLE = on_disk(1, epoch=2, active_base_offset=9)


@pytest.mark.parametrize(
    ("reports", "is_needed"),
    [
        ([WHOLE, on_disk(2)], False),
        ([WHOLE], True),
        ([WHOLE, on_disk(2, empty=True)], True),
        ([WHOLE, on_disk(2, start_offset=5)], True),
        ([on_disk(1, active_base_offset=9), on_disk(2)], True),
        ([on_disk(1, epoch=2, active_base_offset=8), on_disk(2, active_base_offset=9)], True),
    ],
)
def test_a_compacted_topic_keeps_its_segments_unless_every_replica_has_their_records(
    reports, is_needed
):
    restored = [known((1, 2), configs={"cleanup.policy": "compact"})]
    [evidence] = select_topics(restored, reports, [remote(leader_epoch=2, end_offset=9)], ())
    [topic] = recovered_topics([evidence], (1, 2))
    assert evidence.has_needless_copies != is_needed
    assert is_converting_compacted(topic.configs) == is_needed
    assert ("remote.storage.enable" in topic.configs) == is_needed


@pytest.mark.parametrize("report", [on_disk, stray])
def test_the_folder_of_a_forgotten_topic_neither_returns_nor_replaces_its_successor(report):
    def selected(restored, modified_ms):
        reports = [report(1, NEW, modified_ms=modified_ms)]
        topics = select_topics(restored, reports, [], (), forgotten_ms=10 * DAY_MS)
        return [topic.topic_id for topic in topics]

    assert selected([], 9 * DAY_MS) == []
    assert selected([known()], 9 * DAY_MS) == [OLD]
    assert selected([], 11 * DAY_MS) == selected([], 0) == [NEW]


def test_a_restored_topic_stays_however_long_it_was_idle():
    topics = select_topics(
        [known()], [on_disk(1, modified_ms=1)], [remote()], (), forgotten_ms=DAY_MS
    )
    assert [topic.topic_id for topic in topics] == [OLD]


@pytest.mark.parametrize("configs", [{}, {"cleanup.policy": "compact"}])
@pytest.mark.parametrize(
    ("segments", "is_tiered"),
    [({"copied_ms": 99}, False), ({"copied_ms": 101}, True), ({"leader_epoch": 4}, True)],
)
def test_only_segments_of_a_later_life_make_a_topic_in_the_trash_tiered(
    configs, segments, is_tiered
):
    saved = {"replicas": [1], "isr": [1], "leader_epoch": 3, "partition_epoch": 3}
    kept = TrashedTopic(configs=configs, partitions=[saved], deleted_ms=100)
    found = gather_evidence((), [on_disk(2, epoch=4)], [remote(**segments)], ())

    topic = revised(kept, found[OLD])

    assert ("remote.storage.enable" in topic.configs) == is_tiered
    [partition] = topic.partitions
    assert (partition["replicas"], partition["isr"]) == ([1, 2], [])
    assert partition["leader_epoch"] > 4
