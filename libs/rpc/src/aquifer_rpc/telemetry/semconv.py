"""Every span attribute, span name and metric, declared once; the reference page is generated from here."""

from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import Final, TypedDict


@dataclass(frozen=True, slots=True)
class Attribute:
    """A key of spans, metrics or logs."""

    key: str
    doc: str


class InstrumentKind(StrEnum):
    """Kinds of OpenTelemetry instruments that we use."""

    COUNTER = "counter"
    UP_DOWN_COUNTER = "up-down counter"
    HISTOGRAM = "histogram"
    GAUGE = "gauge"


class MetricArguments(TypedDict):
    """A metric as OpenTelemetry takes it."""

    name: str
    unit: str
    description: str


@dataclass(frozen=True, slots=True)
class Metric:
    """A metric: name, unit (UCUM), kind and the attributes that it is split by."""

    name: str
    unit: str
    kind: InstrumentKind
    doc: str
    attributes: tuple[Attribute, ...] = ()

    @property
    def arguments(self) -> MetricArguments:
        """The keyword arguments of a meter's `create_*` methods."""
        return {"name": self.name, "unit": self.unit, "description": self.doc}


counter: Final = partial(Metric, kind=InstrumentKind.COUNTER)
up_down_counter: Final = partial(Metric, kind=InstrumentKind.UP_DOWN_COUNTER)
histogram: Final = partial(Metric, kind=InstrumentKind.HISTOGRAM)
gauge: Final = partial(Metric, kind=InstrumentKind.GAUGE)


@dataclass(frozen=True, slots=True)
class Span:
    """A span name; `{...}` parts are filled in."""

    name: str
    doc: str
    attributes: tuple[Attribute, ...] = ()


TOPIC: Final = Attribute("aquifer.topic", doc="Topic name.")
TOPIC_ID: Final = Attribute("aquifer.topic_id", doc="Topic id, 22 characters.")
PARTITION: Final = Attribute("aquifer.partition", doc="Partition number.")
GROUP: Final = Attribute("aquifer.group", doc="Id of a consumer group or share group.")
SEGMENT_ID: Final = Attribute("aquifer.segment_id", doc="Remote segment id (22 characters).")
START_OFFSET: Final = Attribute("aquifer.start_offset", doc="First offset, inclusive.")
END_OFFSET: Final = Attribute("aquifer.end_offset", doc="Last offset, inclusive.")
FETCH_OFFSET: Final = Attribute("aquifer.fetch_offset", doc="Requested offset.")
LEADER_EPOCH: Final = Attribute("aquifer.leader_epoch", doc="Leader epoch.")
BROKER_ID: Final = Attribute("aquifer.broker_id", doc="Broker id.")
BYTES: Final = Attribute("aquifer.bytes", doc="Bytes moved by the operation.")
INDEX_TYPE: Final = Attribute(
    "aquifer.index_type", doc="Type of a segment index, under the name that Kafka gives it."
)
ERROR_REASON: Final = Attribute(
    "aquifer.error_reason", doc="The [reason](errors.md) for which the operation failed."
)
REQUEST_ID: Final = Attribute(
    "aquifer.request_id", doc="Id of the request, which also appears in log lines."
)
ENDPOINT: Final = Attribute("aquifer.endpoint", doc="The `host:port` that was called.")
ATTEMPT: Final = Attribute(
    "aquifer.attempt", doc="Number of the attempt, where the first attempt is 1."
)
LOOP: Final = Attribute(
    "aquifer.loop", doc="Name of a background loop, which is a job that a process runs repeatedly."
)
PROBE: Final = Attribute("aquifer.probe", doc="Name of a readiness probe.")
OBJECT_STORE: Final = Attribute(
    "aquifer.object_store", doc="Kind of object store: `s3`, `gcs`, `azure` or `filesystem`."
)
OBJECT_KEY: Final = Attribute(
    "aquifer.object_key",
    doc="Key of the object, or the key prefix if the request concerns several objects.",
)
OPERATION: Final = Attribute(
    "aquifer.operation", doc="The object store operation, for example `get_object`."
)
OUTCOME: Final = Attribute(
    "aquifer.outcome",
    doc=(
        "Outcome of the operation: `ok`, `not_found`, `unavailable`, `refused`, `failed` or "
        "`cancelled`."
    ),
)
DIRECTION: Final = Attribute(
    "aquifer.direction", doc="Whether the bytes were `sent` or `received`."
)
TASK: Final = Attribute(
    "aquifer.task",
    doc=(
        "Type of a tiering task: `copy`, `expiration`, `follower`, `partition_deletion` or "
        "`rewrite`."
    ),
)
WAL_FILE: Final = Attribute(
    "aquifer.wal_file", doc="Name of a WAL file, as `aquifer wal` shows it."
)
ACKS: Final = Attribute("aquifer.kafka.acks", doc="The producer's `acks`; -1 is `all`.")
BATCHES: Final = Attribute("aquifer.batches", doc="Number of record batches.")
ROUTINE: Final = Attribute(
    "aquifer.routine",
    doc=(
        "Marks a span that is exported only if it fails. Such spans cover periodic work, or "
        "work for requests that were not sampled."
    ),
)
KAFKA_API: Final = Attribute("aquifer.kafka.api", doc="Kafka API, for example `FETCH`.")

RPC_SYSTEM_NAME: Final = Attribute("rpc.system.name", doc="Always `grpc`.")
RPC_METHOD: Final = Attribute(
    "rpc.method",
    doc=(
        "The RPC's method. On spans, the value is the method's name without the service. On "
        "metrics, the value is `/{service}/{method}`. OpenTelemetry's current conventions "
        "expect the fully qualified method name in this attribute, but Aquifer uses the fully "
        "qualified name as the span's name instead."
    ),
)
RPC_STATUS: Final = Attribute("rpc.response.status_code", doc="Status code, such as `OK`.")
RPC_SYSTEM: Final = Attribute(
    "rpc.system",
    doc="Always `grpc`. OpenTelemetry has replaced this attribute with `rpc.system.name`.",
)
RPC_SERVICE: Final = Attribute(
    "rpc.service", doc="Full name of the gRPC service. OpenTelemetry has deprecated this attribute."
)
RPC_CODE: Final = Attribute(
    "rpc.grpc.status_code",
    doc=(
        "The gRPC status code, as a number. OpenTelemetry has replaced this attribute with "
        "`rpc.response.status_code`."
    ),
)
RPC_CODE_NAME: Final = Attribute("aquifer.rpc.code", doc="Name of the gRPC status code.")
PEER_ADDRESS: Final = Attribute("network.peer.address", doc="Address of the peer.")

_RPC = (
    RPC_SYSTEM_NAME,
    RPC_METHOD,
    RPC_STATUS,
    RPC_SYSTEM,
    RPC_SERVICE,
    RPC_CODE,
    ERROR_REASON,
    REQUEST_ID,
)

SERVER_SPAN: Final = Span(
    "{service}/{method}",
    doc="A server handles one RPC. For a streaming RPC, the span lasts until the stream ends.",
    attributes=(*_RPC, PEER_ADDRESS),
)
CLIENT_SPAN: Final = Span(
    "{service}/{method}",
    doc=(
        "A client makes one RPC, including its retries. For a streaming RPC, the span lasts "
        "until the stream ends."
    ),
    attributes=(*_RPC, ENDPOINT),
)

SERVER_DURATION: Final = histogram(
    "aquifer.rpc.server.duration",
    unit="s",
    doc="Server RPC duration, including streaming.",
    attributes=(RPC_METHOD, RPC_CODE_NAME),
)
SERVER_IN_FLIGHT: Final = up_down_counter(
    "aquifer.rpc.server.in_flight",
    unit="{rpc}",
    doc="Server RPCs in flight.",
    attributes=(RPC_METHOD,),
)
CLIENT_DURATION: Final = histogram(
    "aquifer.rpc.client.duration",
    unit="s",
    doc="Client RPC duration, including retries and streaming.",
    attributes=(RPC_METHOD, RPC_CODE_NAME),
)
CLIENT_RETRIES: Final = counter(
    "aquifer.rpc.client.retries",
    unit="{retry}",
    doc="Retries of failed RPCs by a client.",
    attributes=(RPC_METHOD, ERROR_REASON),
)
LOOP_SECONDS_SINCE_SUCCESS: Final = gauge(
    "aquifer.loop.seconds_since_success",
    unit="s",
    doc=(
        "Time since a background loop last ran successfully. If it has never succeeded, this "
        "is the time since it started."
    ),
    attributes=(LOOP,),
)
LOOP_FAILURES: Final = counter(
    "aquifer.loop.failures",
    unit="{failure}",
    doc="Failed runs of a background loop.",
    attributes=(LOOP,),
)
TLS_READS: Final = counter(
    "aquifer.tls.reads",
    unit="{read}",
    doc=(
        "Reloads of TLS files that have changed. The outcome is `ok`, or `refused` if the new "
        "files were invalid."
    ),
    attributes=(OUTCOME,),
)
PROCESS_UP: Final = gauge(
    "aquifer.process.up",
    unit="1",
    doc="Always 1. Every process and the Kafka plugin report it to show that they are running.",
)
PROBE_UP: Final = gauge(
    "aquifer.probe.up",
    unit="1",
    doc=(
        "1 while the named readiness probe succeeds, and 0 while it fails. One of the probes "
        "shows whether the object store responds to writes."
    ),
    attributes=(PROBE,),
)
OBJECT_STORE_SPAN: Final = Span(
    "{object store}.{operation}",
    doc="One attempt of an object store request.",
    attributes=(OBJECT_KEY, BYTES, ATTEMPT, OUTCOME),
)
CREDENTIALS_SPAN: Final = Span(
    "credentials.refresh", doc="One renewal of temporary object store credentials.", attributes=()
)
OBJECT_STORE_REQUESTS: Final = counter(
    "aquifer.object_store.requests",
    unit="{request}",
    doc="Requests to the object store, retries included.",
    attributes=(OBJECT_STORE, OPERATION, OUTCOME),
)
OBJECT_STORE_DURATION: Final = histogram(
    "aquifer.object_store.duration",
    unit="s",
    doc="Duration of an object store request.",
    attributes=(OBJECT_STORE, OPERATION),
)
OBJECT_STORE_BYTES: Final = counter(
    "aquifer.object_store.bytes",
    unit="By",
    doc="Bytes of objects sent to and received from the object store.",
    attributes=(OBJECT_STORE, DIRECTION),
)
OBJECT_STORE_LIMIT: Final = gauge(
    "aquifer.object_store.limit",
    unit="{request}",
    doc=(
        "Current limit on concurrent requests to the object store. The limit drops when the "
        "store throttles requests. When all requests fail, the limit falls below 1, which means "
        "that requests are sent one at a time with pauses between them."
    ),
    attributes=(OBJECT_STORE, OPERATION),
)
OBJECT_STORE_LEFTOVERS: Final = counter(
    "aquifer.object_store.leftovers",
    unit="{object}",
    doc="Objects that were deleted because failed copies had left them behind.",
    attributes=(OBJECT_STORE,),
)
_PARTITION = (TOPIC, TOPIC_ID, PARTITION)
_RECORDS = (*_PARTITION, START_OFFSET, END_OFFSET, BYTES)
COPY_CHECK_SPAN: Final = Span(
    "copy check",
    doc="A manager looks for segments to copy. The span is exported only if it fails.",
    attributes=(*_PARTITION, LEADER_EPOCH, ROUTINE, ERROR_REASON),
)
COPY_SPAN: Final = Span(
    "copy",
    doc="A manager copies the segments of a partition that are ready to be tiered.",
    attributes=(*_PARTITION, LEADER_EPOCH, ERROR_REASON),
)
COPY_SEGMENT_SPAN: Final = Span(
    "copy segment",
    doc=(
        "A manager copies one segment. The span lasts from the copy's registration in "
        "metadata until its final state is recorded."
    ),
    attributes=(*_RECORDS, SEGMENT_ID, ERROR_REASON),
)
EXPIRE_CHECK_SPAN: Final = Span(
    "expire check",
    doc=(
        "A manager looks for segments whose retention has ended. The span is exported only if "
        "it fails."
    ),
    attributes=(*_PARTITION, LEADER_EPOCH, ROUTINE, ERROR_REASON),
)
EXPIRE_SPAN: Final = Span(
    "expire",
    doc="A manager raises a partition's log start offset and deletes the expired segments.",
    attributes=(*_PARTITION, LEADER_EPOCH, ERROR_REASON),
)
DELETE_SEGMENT_SPAN: Final = Span(
    "delete segment",
    doc="A manager deletes one segment whose retention has ended.",
    attributes=(*_RECORDS, SEGMENT_ID, ERROR_REASON),
)
DELETE_PARTITION_SPAN: Final = Span(
    "delete partition",
    doc="A run of the job that deletes all remote data of a partition.",
    attributes=(TOPIC, TOPIC_ID, PARTITION, ERROR_REASON),
)
REWRITE_CHECK_SPAN: Final = Span(
    "rewrite check",
    doc="A manager looks for segments to merge or compact. The span is exported only if it fails.",
    attributes=(*_PARTITION, LEADER_EPOCH, ROUTINE, ERROR_REASON),
)
MERGE_SEGMENTS_SPAN: Final = Span(
    "merge segments",
    doc="A manager merges several small segments into one.",
    attributes=(*_RECORDS, ERROR_REASON),
)
COPY_LINKED_SEGMENT_SPAN: Final = Span(
    "copy linked segment",
    doc="A manager stores records that a link has read from its source.",
    attributes=(*_RECORDS, SEGMENT_ID, ERROR_REASON),
)
COMPACT_SPAN: Final = Span(
    "compact",
    doc="A manager compacts a partition's segments.",
    attributes=(*_RECORDS, ERROR_REASON),
)
SCRUB_SPAN: Final = Span(
    "scrub",
    doc=(
        "A manager compares a partition's segment metadata with the objects in the store and "
        "their content."
    ),
    attributes=(TOPIC, TOPIC_ID, PARTITION, ERROR_REASON),
)
COPY_BYTES: Final = counter(
    "aquifer.remote.copy.bytes",
    unit="By",
    doc="Bytes of segment `.log` files that were copied to remote storage.",
    attributes=(TOPIC,),
)
COPY_REQUESTS: Final = counter(
    "aquifer.remote.copy.requests",
    unit="{copy}",
    doc="Segment copies that were started.",
    attributes=(TOPIC,),
)
COPY_ERRORS: Final = counter(
    "aquifer.remote.copy.errors",
    unit="{run}",
    doc="Failed runs of a partition's copy task.",
    attributes=(TOPIC,),
)
FETCH_BYTES: Final = counter(
    "aquifer.remote.fetch.bytes",
    unit="By",
    doc="Record bytes read from remote storage.",
    attributes=(TOPIC,),
)
FETCH_REQUESTS: Final = counter(
    "aquifer.remote.fetch.requests",
    unit="{fetch}",
    doc="Remote read requests, including rejected ones.",
    attributes=(TOPIC,),
)
FETCH_ERRORS: Final = counter(
    "aquifer.remote.fetch.errors",
    unit="{fetch}",
    doc=(
        "Remote reads that failed. Reads of out-of-range offsets and rejected reads are not "
        "counted."
    ),
    attributes=(TOPIC,),
)
REWRITE_BYTES: Final = counter(
    "aquifer.remote.rewrite.bytes",
    unit="By",
    doc="Bytes of the segments that merging and compaction wrote.",
    attributes=(TOPIC,),
)
REWRITE_ERRORS: Final = counter(
    "aquifer.remote.rewrite.errors",
    unit="{error}",
    doc="Failed runs of merging and compaction.",
    attributes=(TOPIC,),
)
DELETE_BYTES: Final = counter(
    "aquifer.remote.delete.bytes",
    unit="By",
    doc="Bytes of segment `.log` files that were deleted from remote storage.",
    attributes=(TOPIC,),
)
DELETE_REQUESTS: Final = counter(
    "aquifer.remote.delete.requests",
    unit="{delete}",
    doc="Segment deletions attempted.",
    attributes=(TOPIC,),
)
DELETE_ERRORS: Final = counter(
    "aquifer.remote.delete.errors",
    unit="{delete}",
    doc="Segment deletions that failed.",
    attributes=(TOPIC,),
)
COPY_LAG_BYTES: Final = gauge(
    "aquifer.remote.copy.lag.bytes",
    unit="By",
    doc="Bytes of rolled segments that have not been copied to remote storage yet.",
    attributes=(TOPIC,),
)
COPY_LAG_SEGMENTS: Final = gauge(
    "aquifer.remote.copy.lag.segments",
    unit="{segment}",
    doc="Number of rolled segments that have not been copied to remote storage yet.",
    attributes=(TOPIC,),
)
COPY_LAG_AGE: Final = gauge(
    "aquifer.remote.copy.lag.age",
    unit="ms",
    doc="Age of the oldest rolled segment that has not been copied to remote storage yet.",
    attributes=(TOPIC,),
)
TASK_SINCE_SUCCESS: Final = gauge(
    "aquifer.task.since_success",
    unit="ms",
    doc=(
        "The longest time that any task of this type has gone without a successful run. Tasks "
        "that have nothing to do are not counted."
    ),
    attributes=(TASK,),
)
TASKS_FAILING: Final = gauge(
    "aquifer.task.failing", unit="{task}", doc="Tasks whose last run failed.", attributes=(TASK,)
)
READER_ACTIVE: Final = gauge(
    "aquifer.remote.reader.active", unit="{fetch}", doc="Remote reads in flight."
)
READER_PENDING: Final = gauge(
    "aquifer.remote.reader.pending",
    unit="{fetch}",
    doc="Remote reads that are waiting for a free reader thread.",
)
INDEX_BEHIND: Final = gauge(
    "aquifer.remote.index.behind",
    unit="{partition}",
    doc="Partitions for which the manager's index of remote segments lacks the newest segments.",
)
INDEX_ANSWERS: Final = counter(
    "aquifer.remote.index.answers",
    unit="{answer}",
    doc=(
        "Segment lookups that the manager answered from its own index of remote segments, "
        "because the metadata service did not respond."
    ),
    attributes=(TOPIC,),
)
BROKER_READ_LIMIT: Final = gauge(
    "aquifer.broker.remote_reads.limit",
    unit="{read}",
    doc=(
        "The broker's current limit on concurrent remote reads. The broker lowers the limit "
        "when its event loop lags enough to delay producers."
    ),
)
BROKER_LOOP_DELAY: Final = gauge(
    "aquifer.broker.loop.delay",
    unit="s",
    doc="90th percentile of the broker's event loop lag in the last 15 s.",
)
KAFKA_REQUEST_DURATION: Final = histogram(
    "aquifer.kafka.request.duration",
    unit="s",
    doc=(
        "Time from receiving a whole Kafka request to responding to it. This includes time "
        "spent waiting for records or for other group members."
    ),
    attributes=(KAFKA_API,),
)
KAFKA_PRODUCE_BYTES: Final = counter(
    "aquifer.kafka.produce.bytes",
    unit="By",
    doc="Bytes of record batches appended for producers.",
    attributes=(TOPIC,),
)
KAFKA_FETCH_BYTES: Final = counter(
    "aquifer.kafka.fetch.bytes",
    unit="By",
    doc="Bytes of record batches sent to clients, from both local and remote segments.",
    attributes=(TOPIC,),
)
KAFKA_THROTTLE_TIME: Final = counter(
    "aquifer.kafka.throttle.time",
    unit="s",
    doc=(
        "Total time for which the broker stopped reading from connections because their "
        "clients had exceeded a quota."
    ),
    attributes=(KAFKA_API,),
)
METADATA_TOPIC_SPAN: Final = Span(
    "metadata topic/{request}",
    doc=(
        "The topic-based RemoteLogMetadataManager, which keeps segment metadata in a Kafka "
        "topic, sends one Kafka request."
    ),
)
DISKLESS_STAGE: Final = Attribute(
    "aquifer.stage",
    doc=(
        "Stage of a WAL file: `gather` (collecting batches), `put` (the upload) or `commit` "
        "(from the upload to the last acknowledgement)."
    ),
)
KAFKA_ERROR: Final = Attribute("aquifer.kafka.error", doc="Name of the Kafka error code.")
SQL_SPAN: Final = Span(
    "{statement} {database}",
    doc="An SQL statement of the metadata service, with OpenTelemetry's `db.*` attributes.",
)
PLUGIN_SPAN: Final = Span(
    "kafka-plugin/{operation}",
    doc=(
        "An operation of Aquifer's plugin in Apache Kafka. The offset attributes describe the "
        "whole segment, even if only a part of it is read."
    ),
    attributes=(*_PARTITION, START_OFFSET, END_OFFSET, SEGMENT_ID, ENDPOINT),
)
PLUGIN_READ_SPAN: Final = Span(
    "kafka-plugin/read",
    doc=(
        "Apache Kafka reads a remote segment's indexes and then its records. This span is the "
        "parent of the spans for those reads."
    ),
    attributes=(*_PARTITION, START_OFFSET, END_OFFSET, SEGMENT_ID),
)
PEER_SPAN: Final = Span(
    "broker/{request}",
    doc=(
        "A request from one broker node to another. Both the sender and the receiver record a span."
    ),
)
PRODUCE_SPAN: Final = Span(
    "produce",
    doc=(
        "A broker handles a Produce request, up to the response. If the request has several "
        "batches, the span names only the first batch's topic."
    ),
    attributes=(*_RECORDS, ACKS, BATCHES, KAFKA_ERROR),
)
PRODUCE_BATCH_SPAN: Final = Span(
    "produce batch",
    doc=(
        "One batch of a Produce request that has several batches. The span lasts as long as "
        "the whole request."
    ),
    attributes=(*_RECORDS, KAFKA_ERROR),
)
REMOTE_READ_SPAN: Final = Span(
    "remote read",
    doc=(
        "A broker reads from a remote segment, either to answer a fetch or to read ahead of a "
        "consumer."
    ),
    attributes=(*_RECORDS, SEGMENT_ID, FETCH_OFFSET),
)
DISKLESS_READ_SPAN: Final = Span(
    "diskless/read",
    doc=(
        "A broker downloads a byte range of a WAL file. If reads are waiting for the "
        "download, the topic, partition and offset attributes describe the first of those "
        "reads."
    ),
    attributes=(*_RECORDS, WAL_FILE),
)
DISKLESS_PRODUCE_SPAN: Final = Span(
    "diskless/produce",
    doc=(
        "A broker handles the diskless batches of a Produce request. The span lasts until every "
        "batch has a result. The upload of a batch's WAL file may be recorded in another "
        "request's trace. This span then has a trace link to that upload's `diskless/put` span."
    ),
    attributes=(WAL_FILE,),
)
DISKLESS_PUT_SPAN: Final = Span(
    "diskless/put",
    doc=(
        "A broker uploads a WAL file, which can hold batches of many Produce requests. This "
        "span is a child of the first sampled request's `diskless/produce` span. It has trace "
        "links to the `diskless/produce` spans of the other sampled requests."
    ),
    attributes=(WAL_FILE, BYTES),
)
DISKLESS_COMMIT_SPAN: Final = Span(
    "diskless/commit",
    doc=(
        "A broker asks the batch coordinator to commit the batches of one or more WAL uploads. "
        "This span is a child of the first sampled upload's `diskless/put` span. It has trace "
        "links to the `diskless/put` spans of the other sampled uploads."
    ),
)
DISKLESS_REPLICATE_SPAN: Final = Span(
    "diskless/replicate",
    doc=(
        "The leader of a leader-based partition appends placeholders for uploaded batches to "
        "its log, and waits until they are replicated."
    ),
)
DISKLESS_DURATION: Final = histogram(
    "aquifer.diskless.produce.duration",
    unit="s",
    doc=(
        "Time that a WAL file spends in each stage: gathering batches, being uploaded, and "
        "waiting after the upload until its last batch is acknowledged."
    ),
    attributes=(DISKLESS_STAGE,),
)
DISKLESS_PUTS: Final = counter(
    "aquifer.diskless.puts",
    unit="{file}",
    doc="WAL file uploads by this broker.",
    attributes=(OUTCOME,),
)
DISKLESS_PUT_BYTES: Final = counter(
    "aquifer.diskless.put.bytes", unit="By", doc="Record bytes stored in WAL files."
)
DISKLESS_COMMIT_REQUESTS: Final = counter(
    "aquifer.diskless.commit.requests",
    unit="{request}",
    doc=(
        "Commit requests that this broker sent. A commit request asks the batch coordinator or "
        "a partition leader to commit uploaded batches. The count includes requests for "
        "partitions that this broker leads itself."
    ),
)
DISKLESS_COMMIT_BYTES: Final = counter(
    "aquifer.diskless.commit.bytes",
    unit="By",
    doc=(
        "Bytes that this broker sent to other brokers to commit the batches of leader-based "
        "topics. Both commit requests and their responses are counted."
    ),
)
DISKLESS_FAILED_BATCHES: Final = counter(
    "aquifer.diskless.failed_batches",
    unit="{batch}",
    doc="Valid diskless batches that were not acknowledged.",
    attributes=(KAFKA_ERROR,),
)
KAFKA_CLIENT_ID: Final = Attribute("aquifer.kafka.client_id", doc="A Kafka client's `client.id`.")
CLIENT_SETTING: Final = Attribute(
    "aquifer.client.setting", doc="The producer setting to raise for more throughput, or `none`."
)
BROKER_SETTING: Final = Attribute(
    "aquifer.broker.setting",
    doc="The broker setting that limits the producer's throughput, or `none`.",
)
DISKLESS_BEHIND_TIME: Final = counter(
    "aquifer.diskless.behind.time",
    unit="s",
    doc=(
        "Total time for which producers of diskless topics were falling behind. A producer is "
        "counted only while it has its maximum number of requests in flight. Periods shorter "
        "than 2 s are not counted."
    ),
    attributes=(KAFKA_CLIENT_ID, CLIENT_SETTING, BROKER_SETTING),
)
DISKLESS_READ_ERRORS: Final = counter(
    "aquifer.diskless.read.errors",
    unit="{read}",
    doc=(
        "Failed reads of diskless records from WAL files, which hold the records until they "
        "are tiered."
    ),
    attributes=(OUTCOME,),
)
DISKLESS_BUFFER_BYTES: Final = gauge(
    "aquifer.diskless.buffer.bytes",
    unit="By",
    doc=(
        "Bytes in use in the broker's buffers for WAL files. Leader-based topics and "
        "coordinated topics have separate buffers, each of the size "
        "`diskless.wal.buffer.bytes`."
    ),
)
DISKLESS_CACHE_BYTES: Final = gauge(
    "aquifer.diskless.cache.bytes",
    unit="By",
    doc="Bytes in the broker's cache of WAL files, which `diskless.cache.bytes` limits.",
)
COORDINATOR_ROUND_SPAN: Final = Span(
    "coordinator/round",
    doc=(
        "A coordinator commits a round of journal entries to PostgreSQL. One round can serve "
        "many requests. This span is a child of the first sampled request's span. It has trace "
        "links to the spans of the other sampled requests."
    ),
)
COORDINATOR_TAKEOVER_SPAN: Final = Span(
    "coordinator/takeover",
    doc=(
        "A coordinator takes over a shard: it compares the shard's journal with the mirror in "
        "the bucket, and replays the journal."
    ),
)
COORDINATOR_CHECKPOINT_SPAN: Final = Span(
    "coordinator/checkpoint",
    doc=(
        "A coordinator brings a shard's mirror in the bucket up to date, and then stores the "
        "shard's checkpoint in PostgreSQL."
    ),
)
COORDINATOR_DECISION: Final = Attribute(
    "aquifer.coordinator.decision",
    doc=(
        "What the coordinator did with a batch: `accepted`, `refused`, or `deferred` if the "
        "batch must wait for an earlier one to arrive."
    ),
)
COORDINATOR_ROLE: Final = Attribute(
    "aquifer.coordinator.role", doc="The coordinator's role for a shard: `owner` or `standby`."
)
COORDINATOR_SHARD: Final = Attribute("aquifer.coordinator.shard", doc="A shard's number.")
COORDINATOR_BATCHES: Final = counter(
    "aquifer.coordinator.batches",
    unit="{batch}",
    doc=(
        "Batches in the commit requests that a coordinator has answered, including batches "
        "that brokers sent again."
    ),
    attributes=(COORDINATOR_DECISION, COORDINATOR_SHARD),
)
COORDINATOR_SHARDS: Final = gauge(
    "aquifer.coordinator.shards",
    unit="{shard}",
    doc="Shards that a coordinator serves as their owner or follows as a standby.",
    attributes=(COORDINATOR_ROLE,),
)
SHARD_LOAD: Final = gauge(
    "aquifer.coordinator.shard.load",
    unit="{core}",
    doc=(
        "Fraction of one CPU core that a shard has used in the past minute. Only the "
        "coordinator that owns the shard reports this metric."
    ),
    attributes=(COORDINATOR_SHARD,),
)
COORDINATOR_LOGS: Final = gauge(
    "aquifer.coordinator.partitions",
    unit="{partition}",
    doc="Partitions whose state a coordinator holds in memory.",
)
COORDINATOR_BACKLOG: Final = gauge(
    "aquifer.coordinator.backlog",
    unit="By",
    doc=(
        "A shard's backlog is the bytes written to its journal since the last checkpoint. Each "
        "coordinator reports the largest backlog among the shards that it owns. A shard refuses "
        "batches while its backlog is above 64 MiB."
    ),
)
COORDINATOR_MIRROR_AGE: Final = gauge(
    "aquifer.coordinator.unmirrored_age",
    unit="s",
    doc=(
        "Age of the oldest journal round that has not been written to the mirror in the bucket yet."
    ),
)
COORDINATOR_RESULTS: Final = gauge(
    "aquifer.coordinator.remembered_results",
    unit="By",
    doc=(
        "A coordinator keeps each shard's commit results in memory, in case brokers resend "
        "their commit requests. The metric is the largest amount of memory that any one shard "
        "uses for these results. A shard refuses batches while its results use more than 256 "
        "MiB."
    ),
)
FINDING_CODE: Final = Attribute("aquifer.finding.code", doc="The code of a [finding](findings.md).")
FINDING_SEVERITY: Final = Attribute(
    "aquifer.finding.severity", doc="Severity of a finding: `error` or `warning`."
)
PROCESS_BUSY: Final = gauge(
    "aquifer.process.busy",
    unit="1",
    doc=(
        "Fraction of the past 15 s in which the process's event loop was busy. A value of 1 "
        "means that the process is saturated, even if the machine gives it less than a whole "
        "core."
    ),
)
HEALTH_FINDINGS: Final = gauge(
    "aquifer.health.findings",
    unit="{finding}",
    doc=(
        "Number of current findings in the whole cluster. Each manager reports the findings "
        "of its audit. Each metadata replica reports the findings about service replicas, "
        "Apache Kafka brokers and links. Each web console reports all findings that `aquifer "
        "status` shows."
    ),
    attributes=(FINDING_CODE, FINDING_SEVERITY),
)
LINK: Final = Attribute("aquifer.link", doc="Name of a link.")
LINK_LAG: Final = gauge(
    "aquifer.link.lag",
    unit="{record}",
    doc=(
        "Number of offsets at a link's source that the link has not copied yet. Each replica "
        "of the metadata service reports the link's total."
    ),
    attributes=(LINK,),
)
LINK_BEHIND: Final = gauge(
    "aquifer.link.behind",
    unit="s",
    doc=(
        "Time by which a link is behind its source. For example, 60 means that every topic of "
        "the link has all the records that the source had 60 s ago. The value also grows while "
        "the source or the managers are down."
    ),
    attributes=(LINK,),
)
KAFKA_CLUSTER: Final = Attribute("aquifer.kafka.cluster", doc="Id of an Apache Kafka cluster.")
KAFKA_COPY_LAG_BYTES: Final = gauge(
    "aquifer.kafka.copy.lag.bytes",
    unit="By",
    doc=(
        "Bytes of Apache Kafka's rolled segments that have not been copied to remote storage "
        "yet. Each replica of the metadata service reports the total over all brokers."
    ),
    attributes=(KAFKA_CLUSTER, TOPIC),
)
KAFKA_COPY_LAG_AGE: Final = gauge(
    "aquifer.kafka.copy.lag.age",
    unit="ms",
    doc=(
        "Age of Apache Kafka's oldest rolled segment that has not been copied to remote "
        "storage yet."
    ),
    attributes=(KAFKA_CLUSTER, TOPIC),
)
KAFKA_TASKS_FAILING: Final = gauge(
    "aquifer.kafka.tasks.failing",
    unit="{task}",
    doc=(
        "Apache Kafka's copy and expiration tasks whose last attempt failed. Each replica of "
        "the metadata service reports the total over all brokers."
    ),
    attributes=(KAFKA_CLUSTER, TASK),
)
UNSERVED_SHARDS: Final = gauge(
    "aquifer.cluster.shards.unserved",
    unit="{shard}",
    doc=(
        "Shards that have no coordinator, or whose coordinator reports a problem. Shards "
        "without partitions are not counted. Each replica of the metadata service reports the "
        "total for the whole cluster."
    ),
)
REPLICATION_BYTES: Final = counter(
    "aquifer.replication.bytes",
    unit="By",
    doc="Record bytes that this broker fetched from leaders.",
)
REPLICATION_ISR_EXPANDS: Final = counter(
    "aquifer.replication.isr.expands",
    unit="{replica}",
    doc="Replicas that joined the ISR of a partition that this broker leads.",
)
REPLICATION_ISR_SHRINKS: Final = counter(
    "aquifer.replication.isr.shrinks",
    unit="{replica}",
    doc="Replicas that left the ISR of a partition that this broker leads.",
)
REPLICATION_MAX_LAG: Final = gauge(
    "aquifer.replication.max_lag",
    unit="{record}",
    doc="The largest lag, in records, of any follower of the partitions that this broker leads.",
)
REPLICATION_UNDER_MIN_ISR: Final = gauge(
    "aquifer.replication.under_min_isr_partitions",
    unit="{partition}",
    doc=(
        "Partitions that this broker leads and that have fewer in-sync replicas than "
        "`min.insync.replicas`."
    ),
)
REPLICATION_FAILED_PARTITIONS: Final = gauge(
    "aquifer.replication.failed_partitions",
    unit="{partition}",
    doc="Partitions that this broker follows and repeatedly fails to replicate.",
)
OFFLINE_PARTITIONS: Final = gauge(
    "aquifer.cluster.partitions.offline",
    unit="{partition}",
    doc=(
        "Partitions without a leader. Each replica of the metadata service reports the total "
        "for the whole cluster."
    ),
)
UNDER_REPLICATED_PARTITIONS: Final = gauge(
    "aquifer.cluster.partitions.under_replicated",
    unit="{partition}",
    doc=(
        "Partitions with fewer in-sync replicas than their replication factor. Each replica "
        "of the metadata service reports the total for the whole cluster."
    ),
)
TRANSACTIONS_COMMITTED: Final = counter(
    "aquifer.transactions.committed",
    unit="{transaction}",
    doc="Transactions that this broker committed as their coordinator.",
)
TRANSACTIONS_ABORTED: Final = counter(
    "aquifer.transactions.aborted",
    unit="{transaction}",
    doc=(
        "Transactions that this broker aborted as their coordinator, including those that "
        "timed out."
    ),
)
TRANSACTIONS_HANGING: Final = gauge(
    "aquifer.transactions.hanging",
    unit="{transaction}",
    doc=(
        "Open transactions that no transaction coordinator will ever commit or abort. Each "
        "broker counts those in the partitions that it leads."
    ),
)
CONSUMER_GROUP_LAG: Final = gauge(
    "aquifer.consumer_group.lag",
    unit="{record}",
    doc="High watermark minus committed offset, summed over the partitions that the broker leads.",
    attributes=(GROUP, TOPIC),
)
SHARE_GROUP_LAG: Final = gauge(
    "aquifer.share_group.lag",
    unit="{record}",
    doc=(
        "Records whose delivery to a share group is not complete, summed over the partitions "
        "that the broker leads."
    ),
    attributes=(GROUP, TOPIC),
)
KAFKA_CONNECTIONS: Final = gauge(
    "aquifer.kafka.connections", unit="{connection}", doc="Open connections of Kafka clients."
)
KAFKA_LISTENER: Final = Attribute("aquifer.kafka.listener", doc="Name of a Kafka listener.")
CONNECTION_LIMIT: Final = Attribute(
    "aquifer.kafka.connection_limit",
    doc=(
        "The limit that caused a connection to be refused or closed: `max.connections`, "
        "`listener.max.connections`, `max.connections.per.ip`, `open files` or `logins in "
        "progress`."
    ),
)
KAFKA_CONNECTIONS_REFUSED: Final = counter(
    "aquifer.kafka.connections.refused",
    unit="{connection}",
    doc=(
        "Connections that were refused because a limit was reached, or were closed to make "
        "room for a new connection."
    ),
    attributes=(KAFKA_LISTENER, CONNECTION_LIMIT),
)
JWKS_URL: Final = Attribute(
    "aquifer.oauth.jwks_url",
    doc="URL of an identity provider's signing keys, without the query string.",
)
OAUTH_TOKEN_SPAN: Final = Span(
    "oauth token",
    doc=(
        "One of Aquifer's tools or services asks an identity provider for a token with which "
        "to log in to Kafka."
    ),
)
JWKS_READ_SPAN: Final = Span(
    "oauth/read_keys",
    doc="A broker reads the identity provider's signing keys.",
    attributes=(JWKS_URL,),
)
JWKS_READS: Final = counter(
    "aquifer.oauth.key_reads",
    unit="{read}",
    doc="Reads of the identity provider's signing keys. The outcome is `ok` or `failed`.",
    attributes=(OUTCOME,),
)
WAL_FILES: Final = gauge(
    "aquifer.wal.files",
    unit="{file}",
    doc=(
        "Number of WAL files. For leader-based topics, the manager counts the files that are "
        "registered in metadata. For coordinated topics, it counts the files that it found by "
        "listing the store. Each manager reports the total for the whole cluster."
    ),
)
WAL_BYTES: Final = gauge(
    "aquifer.wal.bytes", unit="By", doc="Total size of the cluster's WAL files."
)
WAL_OLDEST_AGE: Final = gauge("aquifer.wal.oldest_age", unit="s", doc="Age of the oldest WAL file.")
WAL_DELETED_FILES: Final = counter(
    "aquifer.wal.deleted_files", unit="{file}", doc="WAL files that this manager deleted."
)
WAL_UNDELETABLE_FILES: Final = gauge(
    "aquifer.wal.undeletable_files",
    unit="{file}",
    doc=(
        "Objects that this manager failed to delete at its last attempt. The count covers WAL "
        "files and the objects of the journal's mirror."
    ),
)
WAL_UNREADABLE_FILES: Final = gauge(
    "aquifer.wal.unreadable_files",
    unit="{file}",
    doc=(
        "WAL files whose footer the manager could not parse in its last scan of the store. "
        "Only files that are not registered in metadata are counted."
    ),
)
