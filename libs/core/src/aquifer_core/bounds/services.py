"""Limits of gRPC calls, of what the remote log stores, and of requests between brokers."""

from typing import Final

from aquifer_core.bounds.bound import Bound
from aquifer_core.errors import ErrorReason, InvalidRequestError

_SPLIT: Final = "Split the request."
_SHORTEN: Final = "Use a shorter one."

REQUEST_ELEMENTS: Final = Bound("Elements of a gRPC request", 500_000, "elements", _SPLIT)
REQUEST_PARTITIONS: Final = Bound(
    "Partitions or topics in a tiering request", 100_000, "entries", _SPLIT
)
SOURCE_RANGES: Final = Bound(
    "Partitions in a read replica's request for ranges or log ends", 2_000, "partitions", _SPLIT
)
LINKS: Final = Bound("Links", 100, "links", "Delete one.")
LINK_TOPICS: Final = Bound("Topics of a link", 5_000, "topics", "Split the pattern among links.")
LINK_PATTERN: Final = Bound(
    "Length of a link's pattern", 32_768, "characters", "Match prefixes, such as `orders-.*`."
)
LINK_DEFINITION: Final = Bound(
    "Definition of a link, with its login", 1 << 19, "bytes", "Use a smaller trust store."
)
DELETED_SEGMENTS: Final = Bound("Segments in a request about deletions", 500, "segments", _SPLIT)
SEGMENT_CHANGES: Final = Bound("Changes in a RecordSegmentChanges request", 128, "changes", _SPLIT)
BATCHED_WRITES: Final = Bound(
    "Writes in a WriteBatch or WriteMarkers request", 500, "writes", _SPLIT
)
DESCRIBED_LOGS: Final = Bound("Logs in a DescribeLogs request", 2_000, "logs", _SPLIT)
WAL_REPORTS: Final = Bound(
    "Partitions in a ReportWalReferences request", 2_000, "partitions", _SPLIT
)
WAL_FILE_NAMES: Final = Bound("WAL files in a request", 100_000, "files", _SPLIT)
LOG_DESCRIPTIONS: Final = Bound(
    "Size of a DescribeLogs response", 4 << 20, "bytes", "Ask for fewer logs or segments."
)
OPEN_STREAMS: Final = Bound(
    "Open streams of one gRPC method", 10_000, "streams", "Close some, or use another replica."
)
PARTITION_WATCHES: Final = Bound(
    "Open WatchPartitions streams of a manager", 100, "streams", "Close some."
)
REPLICA_WATCHES: Final = Bound(
    "Open WatchPartition streams of a metadata process",
    25_000,
    "streams",
    "Use WatchSegments, which needs one stream for all partitions, or add a metadata replica.",
)
"""Each takes about 30 kB."""
WATCH_REQUEST: Final = Bound("Partitions in a WatchSegments request", 2_000, "partitions", _SPLIT)
WATCHED_PARTITIONS: Final = Bound(
    "Replicas that a metadata process watches",
    1_000_000,
    "replicas",
    "Add a replica of the metadata service.",
)
STREAM_STALL: Final = Bound(
    "Pause of a streaming gRPC caller", 30, "seconds", "Send and read without pausing."
)
RECEIVED_WAL_BYTES: Final = Bound(
    "WAL uploads in a storage process", 1 << 30, "bytes", "Retry, or add storage replicas."
)

TOPIC_NAME: Final = Bound(
    "Length of a topic name in the remote log",
    249,
    "characters",
    _SHORTEN,
    ErrorReason.INVALID_TOPIC,
)
SEGMENT_EPOCHS: Final = Bound(
    "Leader epochs of a remote segment",
    50_000,
    "epochs",
    "Roll segments more often.",
    ErrorReason.INVALID_SEGMENT,
)
UPDATE_REASON: Final = Bound(
    "Length of the reason for a segment update", 1_000, "characters", _SHORTEN
)
STORE_BINDING: Final = Bound(
    "Length of a store's id or location", 8_192, "characters", "Use a shorter path or prefix."
)
TASK_PAUSES: Final = Bound(
    "Size of all task pauses",
    16 << 20,
    "bytes",
    "Pause whole topics, give a shorter reason, or resume others.",
)
PAUSE_OVERHEAD_BYTES: Final = 64
"""What a pause counts toward `TASK_PAUSES` besides its texts."""
WAL_PARTITION_LIST: Final = Bound(
    "Size of a WAL file's list of partitions", 4_190_000, "bytes", "Write smaller files."
)

KAFKA_CLUSTER_ID: Final = Bound(
    "Length of an Apache Kafka cluster's id", 255, "characters", _SHORTEN
)
KAFKA_REPORT: Final = Bound(
    "Size of an Apache Kafka broker's report",
    3 << 20,
    "bytes",
    "Spread the tiered partitions over more brokers.",
)
"""About 40,000 leaders."""

BROKER_ADDRESS: Final = Bound(
    "Length of a broker's address or incarnation at the manager", 1_000, "characters", _SHORTEN
)
MANAGED_BROKERS: Final = Bound("Brokers of a manager", 10_000, "brokers", "Add a manager.")
MANAGED_PARTITIONS: Final = Bound(
    "Partitions of a manager", 500_000, "partitions", "Add a manager."
)

LOCAL_LOGS_REPORT: Final = Bound(
    "Size of a starting broker's list of its logs",
    64 << 20,
    "bytes",
    "Move `*-stray` directories out of log.dirs.",
)
"""About 200,000 logs with the longest names."""
PEER_REQUEST: Final = Bound("Size of a private request between brokers", 32 << 20, "bytes", _SPLIT)
COORDINATOR_REQUEST: Final = Bound(
    "Batches or logs in a request to a coordinator", 8_192, "", _SPLIT
)
COORDINATOR_WAITING: Final = Bound(
    "Batches that wait at a coordinator",
    65_536,
    "batches",
    "Retry; check PostgreSQL and the coordinator's CPU.",
)
COORDINATOR_BACKLOG: Final = Bound(
    "Journal since a coordinator's checkpoint",
    64 << 20,
    "bytes",
    "Retry; check PostgreSQL and the object store.",
)
COORDINATOR_RESULTS: Final = Bound(
    "Results that a coordinator remembers",
    256 << 20,
    "bytes",
    "Retry; shorten the metadata service's WAL epoch.",
)
COORDINATOR_SESSIONS: Final = Bound(
    "Brokers that follow a coordinator", 2_000, "sessions", "Retry in a minute."
)
JOURNAL_SHARDS: Final = Bound(
    "Shards of the journal", 64, "shards", "Further coordinators only stand by."
)
COORDINATOR_TEXT: Final = Bound(
    "Length of a coordinator's id, address or problem", 600, "characters", _SHORTEN
)
CHECKPOINT: Final = Bound(
    "Size of a checkpoint of the journal",
    512 << 20,
    "bytes",
    "Send only the producers that have changed.",
)


def check_topic_names(*names: str) -> None:
    """Refuses names that are about to be stored, and that PostgreSQL or a later response could not hold."""
    for name in names:
        TOPIC_NAME.check(len(name))
        if "\0" in name:
            raise InvalidRequestError(
                "a topic name must not contain NUL", reason=ErrorReason.INVALID_TOPIC
            )
