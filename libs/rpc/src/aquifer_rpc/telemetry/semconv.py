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
INDEX_TYPE: Final = Attribute("aquifer.index_type", doc="Index type, Kafka's name.")
ERROR_REASON: Final = Attribute("aquifer.error_reason", doc="`ErrorReason` of a failure.")
REQUEST_ID: Final = Attribute("aquifer.request_id", doc="Request id, as in logs.")
ENDPOINT: Final = Attribute("aquifer.endpoint", doc="Address called, host:port.")
ATTEMPT: Final = Attribute("aquifer.attempt", doc="Attempt of a call, from 1.")
LOOP: Final = Attribute("aquifer.loop", doc="Name of a supervised loop.")
PROBE: Final = Attribute("aquifer.probe", doc="Name of a readiness probe.")
OBJECT_STORE: Final = Attribute("aquifer.object_store", doc="`s3`, `gcs`, `azure` or `filesystem`.")
OBJECT_KEY: Final = Attribute("aquifer.object_key", doc="Key of the object, or prefix of keys.")
OPERATION: Final = Attribute("aquifer.operation", doc="Operation, for example `get_object`.")
OUTCOME: Final = Attribute(
    "aquifer.outcome", doc="Outcome: `ok`, `not_found`, `unavailable`, `refused` or `failed`."
)
DIRECTION: Final = Attribute("aquifer.direction", doc="`sent` or `received`.")
TASK: Final = Attribute(
    "aquifer.task",
    doc="Kind of a task: `copy`, `expiration`, `follower`, `partition_deletion`, `rewrite`.",
)
WAL_FILE: Final = Attribute("aquifer.wal_file", doc="Name of a WAL file, as in `aquifer wal`.")
ACKS: Final = Attribute("aquifer.kafka.acks", doc="The producer's `acks`; -1 is `all`.")
BATCHES: Final = Attribute("aquifer.batches", doc="Number of record batches.")
ROUTINE: Final = Attribute(
    "aquifer.routine",
    doc="The span is exported only because it failed: periodic work, or work for unsampled requests.",
)
KAFKA_API: Final = Attribute("aquifer.kafka.api", doc="Kafka API, for example `FETCH`.")

RPC_SYSTEM_NAME: Final = Attribute("rpc.system.name", doc="Always `grpc`.")
RPC_METHOD: Final = Attribute(
    "rpc.method",
    doc="Name of the RPC on spans, and `/{service}/{method}` on metrics."
    " The full name that OpenTelemetry now puts here is the span's name.",
)
RPC_STATUS: Final = Attribute("rpc.response.status_code", doc="Status code, such as `OK`.")
RPC_SYSTEM: Final = Attribute(
    "rpc.system", doc="Always `grpc`. OpenTelemetry has replaced it with `rpc.system.name`."
)
RPC_SERVICE: Final = Attribute(
    "rpc.service", doc="Full name of the service. OpenTelemetry has deprecated it."
)
RPC_CODE: Final = Attribute(
    "rpc.grpc.status_code",
    doc="Status code, as a number. OpenTelemetry has replaced it with `rpc.response.status_code`.",
)
RPC_CODE_NAME: Final = Attribute("aquifer.rpc.code", doc="Status code, by name.")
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
    doc="A server RPC, until its stream ends.",
    attributes=(*_RPC, PEER_ADDRESS),
)
CLIENT_SPAN: Final = Span(
    "{service}/{method}",
    doc="A client RPC including retries, until its stream ends.",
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
    doc="Retried attempts.",
    attributes=(RPC_METHOD, ERROR_REASON),
)
LOOP_SECONDS_SINCE_SUCCESS: Final = gauge(
    "aquifer.loop.seconds_since_success",
    unit="s",
    doc="Time since a supervised loop last succeeded, or since it started.",
    attributes=(LOOP,),
)
LOOP_FAILURES: Final = counter(
    "aquifer.loop.failures",
    unit="{failure}",
    doc="Runs of a supervised loop that failed.",
    attributes=(LOOP,),
)
TLS_READS: Final = counter(
    "aquifer.tls.reads",
    unit="{read}",
    doc="Reloads of changed TLS files: `ok`, or `refused` if they were invalid.",
    attributes=(OUTCOME,),
)
PROCESS_UP: Final = gauge(
    "aquifer.process.up",
    unit="1",
    doc="Always 1: the sign of life of every process, and of the Kafka plugin.",
)
PROBE_UP: Final = gauge(
    "aquifer.probe.up",
    unit="1",
    doc="1 while a readiness probe succeeds, or the object store answers writes; else 0.",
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
    doc="Concurrency limit for object store requests; drops when the store throttles, and"
    " below 1 when all requests fail.",
    attributes=(OBJECT_STORE, OPERATION),
)
OBJECT_STORE_LEFTOVERS: Final = counter(
    "aquifer.object_store.leftovers",
    unit="{object}",
    doc="Leftover objects of failed copies that were deleted.",
    attributes=(OBJECT_STORE,),
)
_PARTITION = (TOPIC, TOPIC_ID, PARTITION)
_RECORDS = (*_PARTITION, START_OFFSET, END_OFFSET, BYTES)
COPY_CHECK_SPAN: Final = Span(
    "copy check",
    doc="A manager looks for segments to copy; routine.",
    attributes=(*_PARTITION, LEADER_EPOCH, ROUTINE, ERROR_REASON),
)
COPY_SPAN: Final = Span(
    "copy",
    doc="A manager copies the segments that it found.",
    attributes=(*_PARTITION, LEADER_EPOCH, ERROR_REASON),
)
COPY_SEGMENT_SPAN: Final = Span(
    "copy segment",
    doc="The copy of one segment, from its entry in metadata to its last state.",
    attributes=(*_RECORDS, SEGMENT_ID, ERROR_REASON),
)
EXPIRE_CHECK_SPAN: Final = Span(
    "expire check",
    doc="A manager looks for segments that retention deletes; routine.",
    attributes=(*_PARTITION, LEADER_EPOCH, ROUTINE, ERROR_REASON),
)
EXPIRE_SPAN: Final = Span(
    "expire",
    doc="A manager raises the log start offset and deletes the segments that it found.",
    attributes=(*_PARTITION, LEADER_EPOCH, ERROR_REASON),
)
DELETE_SEGMENT_SPAN: Final = Span(
    "delete segment",
    doc="Retention deletes a segment.",
    attributes=(*_RECORDS, SEGMENT_ID, ERROR_REASON),
)
DELETE_PARTITION_SPAN: Final = Span(
    "delete partition",
    doc="A run of the job that deletes all remote data of a partition.",
    attributes=(TOPIC, TOPIC_ID, PARTITION, ERROR_REASON),
)
REWRITE_CHECK_SPAN: Final = Span(
    "rewrite check",
    doc="A manager looks for segments to merge or compact; routine.",
    attributes=(*_PARTITION, LEADER_EPOCH, ROUTINE, ERROR_REASON),
)
MERGE_SEGMENTS_SPAN: Final = Span(
    "merge segments",
    doc="A manager replaces small segments with one.",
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
    doc="A comparison of metadata, listing and content of a partition.",
    attributes=(TOPIC, TOPIC_ID, PARTITION, ERROR_REASON),
)
COPY_BYTES: Final = counter(
    "aquifer.remote.copy.bytes", unit="By", doc="Bytes of `.log` files copied.", attributes=(TOPIC,)
)
COPY_REQUESTS: Final = counter(
    "aquifer.remote.copy.requests", unit="{copy}", doc="Copies begun.", attributes=(TOPIC,)
)
COPY_ERRORS: Final = counter(
    "aquifer.remote.copy.errors", unit="{run}", doc="Copy runs that failed.", attributes=(TOPIC,)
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
    doc="Failed remote reads, excluding out-of-range offsets and rejections.",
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
    doc="Bytes of `.log` files deleted.",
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
    doc="Bytes of rolled segments that are not remote.",
    attributes=(TOPIC,),
)
COPY_LAG_SEGMENTS: Final = gauge(
    "aquifer.remote.copy.lag.segments",
    unit="{segment}",
    doc="Rolled segments that are not remote.",
    attributes=(TOPIC,),
)
COPY_LAG_AGE: Final = gauge(
    "aquifer.remote.copy.lag.age",
    unit="ms",
    doc="Age of the oldest rolled segment that is not remote.",
    attributes=(TOPIC,),
)
TASK_SINCE_SUCCESS: Final = gauge(
    "aquifer.task.since_success",
    unit="ms",
    doc="Longest time without a success among the tasks of this type that are not idle.",
    attributes=(TASK,),
)
TASKS_FAILING: Final = gauge(
    "aquifer.task.failing", unit="{task}", doc="Tasks whose last run failed.", attributes=(TASK,)
)
READER_ACTIVE: Final = gauge(
    "aquifer.remote.reader.active", unit="{fetch}", doc="Remote reads in flight."
)
READER_PENDING: Final = gauge(
    "aquifer.remote.reader.pending", unit="{fetch}", doc="Remote reads waiting for a reader."
)
INDEX_BEHIND: Final = gauge(
    "aquifer.remote.index.behind",
    unit="{partition}",
    doc="Partitions whose local remote index lags behind remote storage.",
)
INDEX_ANSWERS: Final = counter(
    "aquifer.remote.index.answers",
    unit="{answer}",
    doc="Lookups served from a local remote index because metadata did not respond.",
    attributes=(TOPIC,),
)
BROKER_READ_LIMIT: Final = gauge(
    "aquifer.broker.remote_reads.limit",
    unit="{read}",
    doc="The broker's concurrency limit for remote reads; drops when event loop lag affects producers.",
)
BROKER_LOOP_DELAY: Final = gauge(
    "aquifer.broker.loop.delay",
    unit="s",
    doc="90th percentile of the broker's event loop lag in the last 15 s.",
)
KAFKA_REQUEST_DURATION: Final = histogram(
    "aquifer.kafka.request.duration",
    unit="s",
    doc="Time from a complete request to its response, including waits for records or group members.",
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
    doc="Bytes of record batches sent to clients, local and remote ones.",
    attributes=(TOPIC,),
)
KAFKA_THROTTLE_TIME: Final = counter(
    "aquifer.kafka.throttle.time",
    unit="s",
    doc="Time for which connections were muted because their clients exceeded a quota.",
    attributes=(KAFKA_API,),
)
METADATA_TOPIC_SPAN: Final = Span(
    "metadata topic/{request}", doc="A Kafka request of the topic-based metadata manager."
)
DISKLESS_STAGE: Final = Attribute("aquifer.stage", doc="`gather`, `put` or `commit`.")
KAFKA_ERROR: Final = Attribute("aquifer.kafka.error", doc="Kafka error code, by name.")
SQL_SPAN: Final = Span(
    "{statement} {database}",
    doc="An SQL statement of the metadata service, with OpenTelemetry's `db.*` attributes.",
)
PLUGIN_SPAN: Final = Span(
    "kafka-plugin/{operation}",
    doc="An operation of the plugin for Apache Kafka. Its offsets are those of the whole segment.",
    attributes=(*_PARTITION, START_OFFSET, END_OFFSET, SEGMENT_ID, ENDPOINT),
)
PLUGIN_READ_SPAN: Final = Span(
    "kafka-plugin/read",
    doc="Apache Kafka reads a segment's indexes and then its records; the parent of those operations.",
    attributes=(*_PARTITION, START_OFFSET, END_OFFSET, SEGMENT_ID),
)
PEER_SPAN: Final = Span(
    "broker/{request}", doc="A request between broker nodes, at its sender and its receiver."
)
PRODUCE_SPAN: Final = Span(
    "produce",
    doc="A Produce request, until it is answered. With several batches it names only the first topic.",
    attributes=(*_RECORDS, ACKS, BATCHES, KAFKA_ERROR),
)
PRODUCE_BATCH_SPAN: Final = Span(
    "produce batch",
    doc="One of several batches in a Produce request; it has the request's duration.",
    attributes=(*_RECORDS, KAFKA_ERROR),
)
REMOTE_READ_SPAN: Final = Span(
    "remote read",
    doc="A broker reads from a remote segment, for a cold fetch or ahead of one.",
    attributes=(*_RECORDS, SEGMENT_ID, FETCH_OFFSET),
)
DISKLESS_READ_SPAN: Final = Span(
    "diskless/read",
    doc=(
        "A broker downloads a range of a WAL file. The records are those of the first read that "
        "waits for it, if any does."
    ),
    attributes=(*_RECORDS, WAL_FILE),
)
DISKLESS_PRODUCE_SPAN: Final = Span(
    "diskless/produce",
    doc="The diskless batches of a Produce request, until all have a result; linked to puts in other traces.",
    attributes=(WAL_FILE,),
)
DISKLESS_PUT_SPAN: Final = Span(
    "diskless/put",
    doc="Upload of a WAL file; child of its first sampled produce span and linked to the others.",
    attributes=(WAL_FILE, BYTES),
)
DISKLESS_COMMIT_SPAN: Final = Span(
    "diskless/commit",
    doc="A commit request to the batch coordinator; child of its first sampled put span and linked to the others.",
)
DISKLESS_REPLICATE_SPAN: Final = Span(
    "diskless/replicate",
    doc="A leader appends the placeholders of a commit request and awaits their replication.",
)
DISKLESS_DURATION: Final = histogram(
    "aquifer.diskless.produce.duration",
    unit="s",
    doc="Time of a WAL file by stage: gathering, the PUT, and from then until its last batch is acknowledged.",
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
    doc="Commit requests to the batch coordinator and to leaders, this broker included.",
)
DISKLESS_COMMIT_BYTES: Final = counter(
    "aquifer.diskless.commit.bytes",
    unit="By",
    doc="Payload of commit requests and results sent to other brokers.",
)
DISKLESS_FAILED_BATCHES: Final = counter(
    "aquifer.diskless.failed_batches",
    unit="{batch}",
    doc="Valid diskless batches that were not acknowledged.",
    attributes=(KAFKA_ERROR,),
)
KAFKA_CLIENT_ID: Final = Attribute("aquifer.kafka.client_id", doc="A Kafka client's `client.id`.")
CLIENT_SETTING: Final = Attribute(
    "aquifer.client.setting", doc="The client's setting to raise, or `none`."
)
BROKER_SETTING: Final = Attribute(
    "aquifer.broker.setting", doc="The broker's limit that binds, or `none`."
)
DISKLESS_BEHIND_TIME: Final = counter(
    "aquifer.diskless.behind.time",
    unit="s",
    doc="Time for which connections had all their requests in flight and stayed behind, in spells of 2 s or more.",
    attributes=(KAFKA_CLIENT_ID, CLIENT_SETTING, BROKER_SETTING),
)
DISKLESS_READ_ERRORS: Final = counter(
    "aquifer.diskless.read.errors",
    unit="{read}",
    doc="Failures to materialise records that are not tiered yet.",
    attributes=(OUTCOME,),
)
DISKLESS_BUFFER_BYTES: Final = gauge(
    "aquifer.diskless.buffer.bytes",
    unit="By",
    doc=(
        "Used part of the WAL buffers. Leader-based and coordinated topics each have one of "
        "`diskless.wal.buffer.bytes`."
    ),
)
DISKLESS_CACHE_BYTES: Final = gauge(
    "aquifer.diskless.cache.bytes", unit="By", doc="Used part of `diskless.cache.bytes`."
)
COORDINATOR_ROUND_SPAN: Final = Span(
    "coordinator/round",
    doc="A coordinator commits a round to PostgreSQL; child of its first sampled request and linked to the others.",
)
COORDINATOR_TAKEOVER_SPAN: Final = Span(
    "coordinator/takeover",
    doc="A coordinator compares a shard's journal with its mirror and replays it.",
)
COORDINATOR_CHECKPOINT_SPAN: Final = Span(
    "coordinator/checkpoint", doc="A coordinator mirrors and stores a checkpoint."
)
COORDINATOR_DECISION: Final = Attribute(
    "aquifer.coordinator.decision",
    doc="`accepted`, `refused`, or `deferred` until an earlier batch has arrived.",
)
COORDINATOR_ROLE: Final = Attribute("aquifer.coordinator.role", doc="`owner` or `standby`.")
COORDINATOR_SHARD: Final = Attribute("aquifer.coordinator.shard", doc="A shard's number.")
COORDINATOR_BATCHES: Final = counter(
    "aquifer.coordinator.batches",
    unit="{batch}",
    doc="Batches in the commit requests that a coordinator answered, resends included.",
    attributes=(COORDINATOR_DECISION, COORDINATOR_SHARD),
)
COORDINATOR_SHARDS: Final = gauge(
    "aquifer.coordinator.shards",
    unit="{shard}",
    doc="Shards that a coordinator serves or follows.",
    attributes=(COORDINATOR_ROLE,),
)
SHARD_LOAD: Final = gauge(
    "aquifer.coordinator.shard.load",
    unit="{core}",
    doc="Share of a core that a shard has used in the last minute. Only its owner reports it.",
    attributes=(COORDINATOR_SHARD,),
)
COORDINATOR_LOGS: Final = gauge(
    "aquifer.coordinator.partitions",
    unit="{partition}",
    doc="Partitions in a coordinator's memory.",
)
COORDINATOR_BACKLOG: Final = gauge(
    "aquifer.coordinator.backlog",
    unit="By",
    doc="Journal since the last checkpoint, in the shard that has most. Batches are refused above 64 MiB.",
)
COORDINATOR_MIRROR_AGE: Final = gauge(
    "aquifer.coordinator.unmirrored_age",
    unit="s",
    doc="Age of the oldest round of the journal that the bucket does not have yet.",
)
COORDINATOR_RESULTS: Final = gauge(
    "aquifer.coordinator.remembered_results",
    unit="By",
    doc=(
        "Memory of the results that a coordinator keeps for resends, in the shard that has most. "
        "Batches are refused above 256 MiB."
    ),
)
FINDING_CODE: Final = Attribute("aquifer.finding.code", doc="See [findings](findings.md).")
FINDING_SEVERITY: Final = Attribute("aquifer.finding.severity", doc="`error` or `warning`.")
PROCESS_BUSY: Final = gauge(
    "aquifer.process.busy",
    unit="1",
    doc=(
        "Share of the last 15 s in which the process's event loop had work. At 1 the process is "
        "saturated, even if it gets less than a core."
    ),
)
HEALTH_FINDINGS: Final = gauge(
    "aquifer.health.findings",
    unit="{finding}",
    doc=(
        "Findings in the whole cluster. Every manager reports those of its audit, every metadata "
        "replica those of replicas, Apache Kafka's brokers and links, and every console all those "
        "of `aquifer status`."
    ),
    attributes=(FINDING_CODE, FINDING_SEVERITY),
)
LINK: Final = Attribute("aquifer.link", doc="Name of a link.")
LINK_LAG: Final = gauge(
    "aquifer.link.lag",
    unit="{record}",
    doc="Offsets that a link's source has and the copies lack. Every metadata replica reports the total.",
    attributes=(LINK,),
)
LINK_BEHIND: Final = gauge(
    "aquifer.link.behind",
    unit="s",
    doc=(
        "Age of the newest state of the source that all topics of a link have whole. It also "
        "grows while the source or the managers are down."
    ),
    attributes=(LINK,),
)
KAFKA_CLUSTER: Final = Attribute("aquifer.kafka.cluster", doc="Id of an Apache Kafka cluster.")
KAFKA_COPY_LAG_BYTES: Final = gauge(
    "aquifer.kafka.copy.lag.bytes",
    unit="By",
    doc="Bytes of Apache Kafka's rolled segments that are not remote. Every metadata replica reports the total.",
    attributes=(KAFKA_CLUSTER, TOPIC),
)
KAFKA_COPY_LAG_AGE: Final = gauge(
    "aquifer.kafka.copy.lag.age",
    unit="ms",
    doc="Age of the oldest of those segments.",
    attributes=(KAFKA_CLUSTER, TOPIC),
)
KAFKA_TASKS_FAILING: Final = gauge(
    "aquifer.kafka.tasks.failing",
    unit="{task}",
    doc="Apache Kafka's copy and expiration tasks whose last attempt failed. Every metadata replica reports the total.",
    attributes=(KAFKA_CLUSTER, TASK),
)
UNSERVED_SHARDS: Final = gauge(
    "aquifer.cluster.shards.unserved",
    unit="{shard}",
    doc=(
        "Shards with partitions whose coordinator is missing or reports a problem. Every metadata "
        "replica reports the cluster's total."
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
    doc="Most records by which a follower trails a partition that this broker leads.",
)
REPLICATION_UNDER_MIN_ISR: Final = gauge(
    "aquifer.replication.under_min_isr_partitions",
    unit="{partition}",
    doc="Partitions that this broker leads with fewer in-sync replicas than `min.insync.replicas`.",
)
REPLICATION_FAILED_PARTITIONS: Final = gauge(
    "aquifer.replication.failed_partitions",
    unit="{partition}",
    doc="Partitions that this broker follows and repeatedly fails to replicate.",
)
OFFLINE_PARTITIONS: Final = gauge(
    "aquifer.cluster.partitions.offline",
    unit="{partition}",
    doc="Partitions without a leader. Every metadata replica reports the cluster's total.",
)
UNDER_REPLICATED_PARTITIONS: Final = gauge(
    "aquifer.cluster.partitions.under_replicated",
    unit="{partition}",
    doc=(
        "Partitions with fewer in-sync replicas than their replication factor. Every metadata "
        "replica reports the cluster's total."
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
    doc="Transactions that this broker aborted as their coordinator, including timeouts.",
)
TRANSACTIONS_HANGING: Final = gauge(
    "aquifer.transactions.hanging",
    unit="{transaction}",
    doc="Open transactions in led partitions that no coordinator will end.",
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
    doc="Records whose delivery is not complete, summed over the partitions that the broker leads.",
    attributes=(GROUP, TOPIC),
)
KAFKA_CONNECTIONS: Final = gauge(
    "aquifer.kafka.connections", unit="{connection}", doc="Open connections of Kafka clients."
)
KAFKA_LISTENER: Final = Attribute("aquifer.kafka.listener", doc="Name of a Kafka listener.")
CONNECTION_LIMIT: Final = Attribute(
    "aquifer.kafka.connection_limit",
    doc=(
        "`max.connections`, `listener.max.connections`, `max.connections.per.ip`, `open files` or "
        "`logins in progress`."
    ),
)
KAFKA_CONNECTIONS_REFUSED: Final = counter(
    "aquifer.kafka.connections.refused",
    unit="{connection}",
    doc="Connections refused at a limit, or closed to make room for another.",
    attributes=(KAFKA_LISTENER, CONNECTION_LIMIT),
)
JWKS_URL: Final = Attribute(
    "aquifer.oauth.jwks_url", doc="URL of an identity provider's keys, without its query."
)
OAUTH_TOKEN_SPAN: Final = Span(
    "oauth token", doc="A Kafka client of Aquifer asks the identity provider for a token."
)
JWKS_READ_SPAN: Final = Span(
    "oauth/read_keys",
    doc="A broker reads the identity provider's signing keys.",
    attributes=(JWKS_URL,),
)
JWKS_READS: Final = counter(
    "aquifer.oauth.key_reads",
    unit="{read}",
    doc="Reads of the identity provider's signing keys: `ok` or `failed`.",
    attributes=(OUTCOME,),
)
WAL_FILES: Final = gauge(
    "aquifer.wal.files",
    unit="{file}",
    doc=(
        "WAL files that are recorded or, for coordinated topics, were listed. Every manager "
        "reports the cluster's total."
    ),
)
WAL_BYTES: Final = gauge("aquifer.wal.bytes", unit="By", doc="Size of the WAL files.")
WAL_OLDEST_AGE: Final = gauge("aquifer.wal.oldest_age", unit="s", doc="Age of the oldest WAL file.")
WAL_DELETED_FILES: Final = counter(
    "aquifer.wal.deleted_files", unit="{file}", doc="WAL files that this manager deleted."
)
WAL_UNDELETABLE_FILES: Final = gauge(
    "aquifer.wal.undeletable_files",
    unit="{file}",
    doc="WAL files and mirror objects whose last deletion by this manager failed.",
)
WAL_UNREADABLE_FILES: Final = gauge(
    "aquifer.wal.unreadable_files",
    unit="{file}",
    doc="Unregistered WAL files whose footer the last scan could not parse.",
)
