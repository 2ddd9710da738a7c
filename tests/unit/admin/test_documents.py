"""Field names and null values of the documents: what scripts rely on."""

from typing import Any

from aquifer.common.v1 import segment_pb2
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as metadata_pb2
from aquifer_admin.output import documents
from aquifer_admin.segments.explanations import explanation
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc import convert
from aquifer_rpc.convert import segment_metadata_to_pb, tip_to_pb
from aquifer_rpc.convert.cluster import topic_from_pb

_PARTITION = TopicIdPartition(KafkaUuid.parse("A" * 22), "orders", 3)
_SEGMENT = RemoteLogSegmentMetadata(
    segment_id=RemoteLogSegmentId(_PARTITION, KafkaUuid.parse("Q" * 22)),
    start_offset=10,
    end_offset=19,
    broker_id=1,
    max_timestamp_ms=-1,
    event_timestamp_ms=1000,
    segment_size_bytes=4096,
    state=RemoteLogSegmentState.COPY_SEGMENT_FINISHED,
    segment_leader_epochs={5: 15, 2: 10},
)


def test_a_segment_has_its_epochs_in_order_and_null_for_an_unknown_timestamp() -> None:
    assert documents.segment(_SEGMENT) == {
        "segment_id": "Q" * 22,
        "topic": "orders",
        "topic_id": "A" * 22,
        "partition": 3,
        "state": "COPY_SEGMENT_FINISHED",
        "start_offset": 10,
        "end_offset": 19,
        "size_bytes": 4096,
        "max_timestamp_ms": None,
        "event_timestamp_ms": 1000,
        "broker_id": 1,
        "leader_epochs": [{"epoch": 2, "start_offset": 10}, {"epoch": 5, "start_offset": 15}],
        "txn_index_empty": False,
        "generation": 0,
        "compacted": False,
    }


def test_an_unknown_task_is_shown_as_its_number() -> None:
    assert documents.task_name(99) == "99"


def test_an_explanation_of_a_newer_manager_is_shown_with_the_number_of_its_reason() -> None:
    newer: Any = 999
    answer = manager_pb2.Explanation(question=newer, reason=newer, text="because", start_offset=7)
    row = explanation(2, answer)
    assert (row.question, row.reason, row.text) == ("999", "999", "because")


def test_a_partition_has_the_five_offsets_the_lag_and_the_first_failure() -> None:
    state = manager_pb2.PartitionState(
        topic_id_partition=tip_to_pb(_PARTITION),
        leader_broker_id=2,
        leader_epoch=7,
        leader=True,
        log_start_offset=1,
        local_log_start_offset=2,
        highest_remote_offset=-1,
        last_stable_offset=4,
        log_end_offset=5,
        copy_lag_bytes=6,
        copy_lag_segments=1,
        copy_lag_ms=8,
        tasks=[
            manager_pb2.TaskState(
                type=manager_pb2.TASK_TYPE_COPY, next_run_in_ms=500, since_success_ms=-1
            ),
            manager_pb2.TaskState(
                type=manager_pb2.TASK_TYPE_EXPIRATION,
                next_run_in_ms=90,
                last_error_reason="OBJECT_STORE_UNAVAILABLE",
                last_error="503",
                consecutive_failures=2,
            ),
        ],
    )
    row = documents.partition_state(state, "127.0.0.1:7300")
    tasks = row.pop("tasks")
    assert row == {
        "topic": "orders",
        "topic_id": "A" * 22,
        "partition": 3,
        "manager": "127.0.0.1:7300",
        "leader": True,
        "leader_broker_id": 2,
        "leader_epoch": 7,
        "paused": False,
        "pauses": [],
        "log_start_offset": 1,
        "local_log_start_offset": 2,
        "highest_remote_offset": None,
        "last_stable_offset": 4,
        "log_end_offset": 5,
        "copy_lag_bytes": 6,
        "copy_lag_segments": 1,
        "copy_lag_ms": 8,
        "copied_segments": 0,
        "copied_bytes": 0,
        "deleted_segments": 0,
        "next_run_in_ms": 90,
        "last_error_reason": "OBJECT_STORE_UNAVAILABLE",
        "last_error": "503",
    }
    assert [task["task"] for task in tasks] == ["copy", "expiration"]
    assert tasks[0]["since_success_ms"] is None
    assert tasks[0]["last_error_reason"] is None


def test_a_partition_without_tasks_has_no_next_run() -> None:
    row = documents.partition_state(manager_pb2.PartitionState(), "m:1")
    assert row["next_run_in_ms"] is None
    assert row["tasks"] == []


def test_a_topic_counts_partitions_without_leader() -> None:
    topic = cluster_pb2.Topic(
        topic_id="A" * 22,
        name="orders",
        partitions=[
            cluster_pb2.Partition(partition=0, replicas=[1, 2], isr=[1], leader=1, leader_epoch=3),
            cluster_pb2.Partition(partition=1, replicas=[2], leader=-1),
        ],
        configs={"retention.ms": "5", "remote.storage.enable": "TRUE"},
    )
    assert documents.topic(topic_from_pb(topic)) == {
        "topic": "orders",
        "topic_id": "A" * 22,
        "partition_count": 2,
        "replication_factor": 2,
        "leaderless_partitions": 1,
        "topic_kind": "tiered",
        "tiered": True,
        "configs": {"remote.storage.enable": "TRUE", "retention.ms": "5"},
        "remote_segments": None,
        "remote_bytes": None,
    }
    assert documents.topic_partition(topic_from_pb(topic).partitions[1])["leader"] is None


def test_optional_fields_of_events_are_null() -> None:
    started = convert.segment_state_to_pb(RemoteLogSegmentState.COPY_SEGMENT_STARTED)
    message = metadata_pb2.SegmentEvent(leader_epoch=0, to_state=started)
    event = documents.segment_event(convert.segment_event_from_pb(message, _SEGMENT.segment_id))
    assert event["from_state"] is None
    assert event["leader_epoch"] == 0
    assert event["trace_id"] is None


def test_a_segment_that_is_not_encrypted_has_no_key_id() -> None:
    metadata = segment_metadata_to_pb(_SEGMENT)
    message = segment_pb2.StoredSegment(metadata=metadata, object_keys=["b", "a"])
    stored = convert.stored_segment_from_pb(message)
    assert documents.stored_segment(stored)["key_id"] is None
    assert documents.stored_segment(stored)["object_keys"] == ["b", "a"]
