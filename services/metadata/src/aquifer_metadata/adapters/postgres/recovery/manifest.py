"""The cluster manifest: its format, and reading it from the database.

To add a table, give `ClusterManifest` a field with a default and list it in `COPIED_TABLES`. It
also needs a trigger that marks its changes, and a place in `ManifestCache`. Readers ignore unknown
fields, so `FORMAT` changes only when an older reader would restore something incorrectly.
"""

import asyncio
import gzip
import io
import uuid
import zlib
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Any, Final

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.topology import STATELESS_FEATURE
from aquifer_core.config.topic import DISKLESS_MODE
from aquifer_core.errors import CorruptDataError, InvalidRequestError
from aquifer_core.health.bounds import Basis
from aquifer_core.journal.shards import MAX_SHARDS
from pydantic import BaseModel, Field, ValidationError
from sqlalchemy import Executable, Table, select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres import tables
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED, IS_HIDDEN
from aquifer_metadata.adapters.postgres.recovery.decisions import (
    StoredDecision,
    recovered_decisions,
)
from aquifer_metadata.adapters.postgres.recovery.erasures import ERASED, ErasedTopic

FORMAT: Final = 2
"""The format of a manifest with a partition outside the first shard. Any other has format 1."""
MAX_JSON_BYTES: Final = 1024**3
_ROWS_PER_STEP: Final = 1000


class _Header(BaseModel):
    format: int


class _Partition(BaseModel):
    """A partition. `given_up_ms` is set while tiering is disabled: the segments that were copied
    until then are to be deleted.
    """

    partition: int
    replicas: tuple[int, ...]
    leader_epoch: int
    partition_epoch: int
    log_start_offset: int | None
    journal_start_offset: int = Field(default=0, exclude_if=lambda offset: not offset)
    end_offset: int = Field(default=0, exclude_if=lambda offset: not offset)
    given_up_ms: int = Field(default=0, exclude_if=lambda time_ms: not time_ms)
    shard: int = Field(default=0, ge=0, lt=MAX_SHARDS, exclude_if=lambda shard: not shard)


class _Gap(BaseModel):
    topic_id: uuid.UUID
    partition: int
    start_offset: int
    end_offset: int
    accepted: bool

    @property
    def gap(self) -> Gap:
        return Gap(self.partition, self.start_offset, self.end_offset, self.accepted)


class _KeptStart(BaseModel):
    topic_id: uuid.UUID
    partition: int
    start_offset: int
    steps: list[list[int | None]] = []


class _Bounds(BaseModel):
    topic_id: uuid.UUID
    partition: int
    start_offset: int
    end_offset: int
    leader_epoch: int
    basis: str
    losses: list[tuple[str, int, int, int, int]]
    divergence: tuple[int, int] | None = Field(default=None, exclude_if=lambda pair: not pair)


class _Topic(BaseModel):
    topic_id: uuid.UUID
    name: str
    configs: dict[str, str]
    partitions: list[_Partition]


class _BrokerConfig(BaseModel):
    name: str
    configs: dict[str, str]


class _GroupOffset(BaseModel):
    group_id: str
    topic: str
    partition: int
    offset: int
    leader_epoch: int
    metadata: str
    commit_timestamp_ms: int
    retention_ms: int | None = None
    topic_id: uuid.UUID | None = None


class _GroupState(BaseModel):
    group_id: str
    version: int
    document: str


class _ShareState(BaseModel):
    group_id: str
    topic_id: uuid.UUID
    partition: int
    start_offset: int
    ranges: list[tuple[int, int, int, bool]]


class _DeletedTopic(BaseModel):
    """A topic in the trash. `partitions` has each partition's saved state, in the order of their numbers."""

    topic_id: uuid.UUID
    name: str
    configs: dict[str, str]
    partitions: list[dict[str, Any]]
    group_offsets: list[dict[str, Any]]
    share_states: list[dict[str, Any]]
    deleted_ms: int
    kept_until_ms: int
    restored_from: uuid.UUID | None = None

    def as_topic(self) -> _Topic:
        """Returns the topic in the form of an existing one, with defaults for any state that was not saved."""
        partitions = [
            _Partition(
                partition=number,
                replicas=saved.get("replicas", ()),
                leader_epoch=saved.get("leader_epoch", 0),
                partition_epoch=saved.get("partition_epoch", 0),
                log_start_offset=saved.get("log_start_offset"),
            )
            for number, saved in enumerate(self.partitions)
        ]
        return _Topic(
            topic_id=self.topic_id, name=self.name, configs=self.configs, partitions=partitions
        )


class _TaskPause(BaseModel):
    topic: str
    topic_id: uuid.UUID
    partition: int
    since_ms: int
    paused_by: str
    reason: str


class _Acl(BaseModel):
    resource_type: int
    resource_name: str
    pattern_type: int
    principal: str
    host: str
    operation: int
    permission_type: int


class Credential(BaseModel):
    """Identifies a SCRAM credential.

    Every new password gets a new salt, which a broker tells to whoever begins a login.
    """

    name: str
    mechanism: str
    salt: str


class _ClientQuota(BaseModel):
    quota_type: str
    by_user: bool
    user_name: str
    by_client_id: bool
    client_id: str
    bytes_per_second: float


class _Link(BaseModel):
    name: str
    document: dict[str, Any]


class ClusterManifest(_Header):
    """The cluster metadata that segments cannot supply.

    Leaders and ISRs are omitted: a stale copy of them is unsafe.

    Attributes:
        credentials: The SCRAM credentials that are valid, without their keys, because the manifest
            is not encrypted. Stored by 0.7.0: a manifest without them.
        brokers: Brokers with disks that are alive or have a replica. Serving a coordinated
            partition does not count as one.
        excluded_topic_ids: Deleted topics and topics of Apache Kafka clusters, which recovery must
            not adopt.
        forgotten_ms: Topics that were deleted until then may be missing from `excluded_topic_ids`.
    """

    cluster_id: str
    version: int
    next_producer_id: int
    brokers: list[int]
    topics: list[_Topic]
    excluded_topic_ids: list[uuid.UUID] = []
    forgotten_ms: int = 0
    broker_configs: list[_BrokerConfig] = []
    group_offsets: list[_GroupOffset] = []
    group_states: list[_GroupState] = []
    share_states: list[_ShareState] = []
    task_pauses: list[_TaskPause] = []
    deleted_topics: list[_DeletedTopic] = []
    erased_topics: list[ErasedTopic] = []
    acls: list[_Acl] = []
    credentials: list[Credential] | None = None
    client_quotas: list[_ClientQuota] = []
    links: list[_Link] = []
    defaults: dict[str, str] = {}
    gaps: list[_Gap] = []
    bounds: list[_Bounds] = []
    kept_starts: list[_KeptStart] = []
    decisions: list[StoredDecision] = []

    @property
    def trash(self) -> list[_DeletedTopic]:
        """The deleted topics that do not exist again. Stored by 0.4.0: the row of a restored topic."""
        existing = {topic.topic_id for topic in self.topics}
        return [kept for kept in self.deleted_topics if kept.topic_id not in existing]

    def replace_positions(
        self, offsets: Iterable[dict[str, Any]], shares: Iterable[dict[str, Any]]
    ) -> None:
        """Sets the group offsets and share states from their JSON form."""
        self.group_offsets = list(map(_GroupOffset.model_validate, offsets))
        self.share_states = list(map(_ShareState.model_validate, shares))


COPIED_TABLES: Final[Mapping[str, Table]] = {
    "broker_configs": tables.broker_config,
    "group_offsets": tables.group_offset,
    "group_states": tables.group_state,
    "share_states": tables.share_state,
    "task_pauses": tables.task_pause,
    "deleted_topics": tables.deleted_topic,
    "acls": tables.acl,
    "client_quotas": tables.client_quota,
    "links": tables.link,
}
"""Manifest fields that hold the rows of a table. A restore replaces the table's contents."""

_HAS_REPLICAS: Final = f"trim(configs ->> '{DISKLESS_MODE}') IS DISTINCT FROM 'coordinator'"
# Those that are alive, or have a replica of a hidden topic.
_BROKERS: Final = f"""SELECT broker_id FROM broker WHERE alive AND '{STATELESS_FEATURE}' <> ALL (features)
  UNION SELECT unnest(replicas) FROM topic_partition JOIN deleted_topic USING (topic_id) WHERE {_HAS_REPLICAS}"""
_DEFAULTS: Final = (
    "SELECT coalesce(jsonb_object_agg(each ->> 'key', each -> 'value'), '{}') FROM "
    "jsonb_array_elements(defaults) each"
)
# Remote partitions without a leader or a deletion were added by a rebuild, and may belong to this cluster.
EXCLUDED: Final = text("""
SELECT topic_id FROM remote_log_partition WHERE highest_leader_epoch >= 0 OR delete_state IS NOT NULL
UNION SELECT unnest(deleted_topic_ids) FROM cluster_change
UNION SELECT topic_id FROM deleted_topic
UNION SELECT unnest(excluded_topic_ids) FROM cluster_recovery
EXCEPT SELECT topic_id FROM topic ORDER BY 1
""")
HEADER: Final = text(f"""
SELECT cluster_id, version, version - idle_versions AS revision, next_producer_id, forgotten_ms,
  ARRAY({_BROKERS}) AS brokers, ({_DEFAULTS}) AS defaults
FROM cluster, producer_id_block
""")
_CLUSTER: Final = text(f"""
SELECT cluster_id, version, next_producer_id, forgotten_ms,
  ARRAY(
    {_BROKERS}
    UNION
    SELECT unnest(replicas)
    FROM topic_partition
    JOIN topic USING (topic_id)
    WHERE {_HAS_REPLICAS}
    ORDER BY 1) AS brokers,
  ({_DEFAULTS}) AS defaults,
  ARRAY({EXCLUDED.text}) AS excluded_topic_ids
FROM cluster, producer_id_block
""")
_TOPICS: Final = """
SELECT t.topic_id, t.name, t.configs,
  (SELECT json_agg(
     json_build_object(
       'partition', p.partition,
       'replicas', p.replicas,
       'leader_epoch', p.leader_epoch,
       'partition_epoch', p.partition_epoch,
       'shard', p.shard,
       'log_start_offset', r.earliest_log_offset,
       'journal_start_offset', coalesce(l.log_start_offset, 0),
       'end_offset', coalesce(l.end_offset, 0),
       'given_up_ms', CASE
         WHEN r.delete_state IS NULL THEN 0
         ELSE greatest(
           1, r.delete_event_timestamp_ms,
           (SELECT max(event_timestamp_ms)
            FROM remote_log_segment s
            WHERE (s.topic_id, s.partition) = (p.topic_id, p.partition)))
       END)
     ORDER BY p.partition)
   FROM topic_partition p
   LEFT JOIN remote_log_partition r USING (topic_id, partition)
   LEFT JOIN coordinated_log l USING (topic_id, partition)
   WHERE p.topic_id = t.topic_id) AS partitions
FROM topic t
WHERE {condition}
ORDER BY t.name
"""
# Only what a rebuild may rely on. It lacks log starts that are declared after the export, and may give other offsets
# to the records that follow a coordinated partition's checkpoint.
_BOUNDS: Final = f"""
SELECT topic_id, partition, b.start_offset, least(b.end_offset, l.end_offset) AS end_offset,
  b.leader_epoch, b.losses, b.divergence,
  replace(b.basis, '{Basis.DECLARED}', '{Basis.RESTORED}') AS basis
FROM partition_bounds b
LEFT JOIN coordinated_log l USING (topic_id, partition)
WHERE (b.start_offset > 0 OR b.end_offset > 0 OR b.losses <> '[]') AND {{condition}}
ORDER BY topic_id, partition
"""
_OWN: Final = "(x.topic_id, x.partition) = (p.topic_id, p.partition)"
# A hidden topic's ISRs can change after the export, so they are left empty.
SAVED_PARTITIONS: Final = f"""
(SELECT coalesce(
   jsonb_agg(
     jsonb_build_object(
       'replicas', replicas,
       'isr', CAST(ARRAY[] AS int[]),
       'leader_epoch', leader_epoch,
       'partition_epoch', partition_epoch,
       'bounds', (SELECT to_jsonb(x) FROM partition_bounds x WHERE {_OWN}),
       'log_start_offset', greatest(
         (SELECT earliest_log_offset FROM remote_log_partition x WHERE {_OWN}),
         (SELECT log_start_offset FROM coordinated_log x WHERE {_OWN})))
     ORDER BY partition),
   '[]')
 FROM topic_partition p
 WHERE p.topic_id = t.topic_id)
"""
_DELETED: Final = f"""
SELECT topic_id, name, configs, CASE WHEN {IS_HIDDEN} THEN {SAVED_PARTITIONS} ELSE partitions END AS partitions,
  group_offsets, share_states, deleted_ms, kept_until_ms, restored_from
FROM deleted_topic t WHERE {{condition}} ORDER BY topic_id
"""
_GRACE_OF: Final = "greatest(0, ({0} ->> 4)::bigint - ({0} ->> 3)::bigint)"
# To bound the manifest, the last of successive steps with one grace period stands for them. The
# storage service's copy has each step.
_KEPT_STARTS: Final = f"""
SELECT topic_id, partition, start_offset,
  (SELECT coalesce(
     jsonb_agg(
       jsonb_build_array(NULL, step -> 1, steps -> 0 -> 2, step -> 3, step -> 4) ORDER BY number),
     '[]')
   FROM jsonb_array_elements(steps) WITH ORDINALITY s (step, number)
   WHERE number = jsonb_array_length(steps)
     OR {_GRACE_OF.format("step")} <> {_GRACE_OF.format("steps -> number::int")}) AS steps
FROM kept_start
JOIN {HOSTED} t USING (topic_id)
WHERE (start_offset > 0 OR steps <> '[]') AND {{condition}}
ORDER BY topic_id, partition
"""
CREDENTIALS: Final = text(
    "SELECT name, mechanism, encode(salt, 'hex') AS salt FROM scram_credential ORDER BY name, mechanism"
)
_IS_NAMED: Final = "topic_id = ANY(CAST(:topic_ids AS uuid[]))"
SOME_TOPICS: Final = text(_TOPICS.format(condition=_IS_NAMED))
SOME_BOUNDS: Final = text(_BOUNDS.format(condition=_IS_NAMED))
SOME_KEPT_STARTS: Final = text(_KEPT_STARTS.format(condition=_IS_NAMED))
SOME_ERASED: Final = text(ERASED.format(condition=_IS_NAMED))
SOME_DELETED: Final = text(_DELETED.format(condition=_IS_NAMED))


async def read_manifest(connection: AsyncConnection) -> ClusterManifest:
    """Builds the manifest of the database's current state."""

    async def rows(query: Executable) -> list[dict[str, Any]]:
        """Returns a query's rows as dicts, and lets other tasks run between batches of them."""
        fetched: list[dict[str, Any]] = []
        for batch in (await connection.execute(query)).mappings().partitions(_ROWS_PER_STEP):
            fetched.extend(map(dict, batch))
            await asyncio.sleep(0)
        return fetched

    (fields,) = await rows(_CLUSTER)
    for name, query in (
        ("topics", _TOPICS),
        ("bounds", _BOUNDS),
        ("deleted_topics", _DELETED),
        ("erased_topics", ERASED),
        ("kept_starts", _KEPT_STARTS),
    ):
        fields[name] = await rows(text(query.format(condition="true")))
    fields["format"] = format_for(is_sharded=any(map(has_further_shard, fields["topics"])))
    fields["credentials"] = await rows(CREDENTIALS)
    fields["decisions"] = await recovered_decisions(connection)
    for name, table in (*COPIED_TABLES.items(), ("gaps", tables.offset_gap)):
        if name not in fields:  # `deleted_topics` was read above, with a query of its own.
            fields[name] = await rows(select(table).order_by(*table.primary_key))
    return ClusterManifest.model_validate(fields)


def has_further_shard(topic: Mapping[Any, Any]) -> bool:
    """Whether a row of `SOME_TOPICS` has a partition outside the first shard."""
    return any(partition["shard"] for partition in topic["partitions"])


def format_for(*, is_sharded: bool) -> int:
    """Returns the lowest format that a manifest can have."""
    return FORMAT if is_sharded else 1


def encode(manifest: ClusterManifest) -> bytes:
    """Returns gzip-compressed JSON. Equal manifests give equal bytes."""
    return gzip.compress(manifest.model_dump_json().encode(), compresslevel=6, mtime=0)


def decode(data: bytes) -> ClusterManifest:
    """Parses a stored manifest.

    Raises:
        CorruptDataError: The checksum or the content is invalid.
        InvalidRequestError: A newer release wrote it.
    """
    try:
        with gzip.open(io.BytesIO(data)) as file:
            # Reading the whole limit in one call would allocate all of it, so this reads by the MiB.
            content = b"".join(islice(iter(lambda: file.read(1 << 20), b""), MAX_JSON_BYTES >> 20))
        if (stored_format := _Header.model_validate_json(content).format) > FORMAT:
            raise InvalidRequestError(
                f"the cluster manifest has format {stored_format} and this release reads "
                f"{FORMAT}; upgrade the metadata service"
            )
        return ClusterManifest.model_validate_json(content)
    except (OSError, EOFError, zlib.error, ValidationError) as error:
        raise CorruptDataError(f"the cluster manifest is corrupt: {error}") from error
