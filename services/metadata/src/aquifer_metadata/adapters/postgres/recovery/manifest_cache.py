"""Keeps the encoded cluster manifest current, by reading only what has changed.

The result decodes to what `read_manifest` returns for the same snapshot.

Triggers record a *mark* for each change. A mark has a *subject*, which is the kind of thing that
changed, and names the topic or group. Each list of the manifest is a `PackedList`: compressed JSON
entries under two-part keys, where an update with empty text removes the entry. The manifest's other
fields are its *header*. The encoded manifest is a sequence of gzip *members*, which readers
decompress as one stream.
"""

import asyncio
import hashlib
import json
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final, NamedTuple, get_args

from aquifer_core.cluster_metadata.recovery import MAX_MANIFEST_BYTES
from aquifer_core.config.conversion import is_sealed
from aquifer_core.config.topic import DISKLESS_MODE
from pydantic import BaseModel
from sqlalchemy import Executable, RowMapping, bindparam, select, text
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres import tables
from aquifer_metadata.adapters.postgres.client_text import ClientText, from_stored_text
from aquifer_metadata.adapters.postgres.cluster.rows import has_id_of
from aquifer_metadata.adapters.postgres.engine.change_marks import Mark, Subject, changes_since
from aquifer_metadata.adapters.postgres.recovery import manifest
from aquifer_metadata.adapters.postgres.recovery.decisions import (
    StoredDecision,
    recovered_decisions,
)
from aquifer_metadata.adapters.postgres.recovery.packed_list import Key, PackedList, member

_SWEEP_INTERVAL_S: Final = 6 * 3600.0
"""Everything is read again this often, in case something was changed with the triggers disabled."""
# The comma, quotes, colon and brackets of `,"name":[]`.
_LIST_PUNCTUATION_BYTES: Final = 6
_KEYS_PER_STEP: Final = 100
_ROWS_PER_STEP: Final = 2000
_SETTINGS: Final = ("broker_configs", "task_pauses", "acls", "client_quotas", "links")
_MODELS: Final[Mapping[str, type[BaseModel]]] = {"credentials": manifest.Credential} | {
    name: get_args(manifest.ClusterManifest.model_fields[name].annotation)[0]
    for name in (
        "topics",
        "bounds",
        "gaps",
        "kept_starts",
        "erased_topics",
        *manifest.COPIED_TABLES,
    )
}
_ESCAPED_MARKER: Final = "\\u0001"

# PostgreSQL encodes the offsets, which are most of a large manifest.
_OFFSET_FIELDS: Final = ", ".join(f'o."{name}"' for name in _MODELS["group_offsets"].model_fields)
_KEYS: Final = "unnest(CAST(:group_ids AS text[]), CAST(:topics AS text[])) k (group_id, topic)"
_GROUP_IDS: Final = bindparam("group_ids", type_=ARRAY(ClientText))
# OFFSET 0 keeps each subquery a probe of the primary key.
_OFFSETS: Final = text(f"""
SELECT o.group_id, o.topic, string_agg(CAST(row_to_json(fields) AS text), ',' ORDER BY o.partition) AS entry
FROM {_KEYS}, LATERAL (SELECT * FROM group_offset WHERE group_id = k.group_id AND topic = k.topic OFFSET 0) o,
  LATERAL (SELECT {_OFFSET_FIELDS}) fields GROUP BY 1, 2
""").bindparams(_GROUP_IDS)
_SHARE_STATES: Final = (
    text(f"""
SELECT s.* FROM {_KEYS},
  LATERAL (SELECT * FROM share_state WHERE group_id = k.group_id AND topic_id = CAST(k.topic AS uuid) OFFSET 0) s
ORDER BY s.partition
""")
    .bindparams(_GROUP_IDS)
    .columns(group_id=ClientText)
)
_EVERYTHING: Final = text(f"""
SELECT '{Subject.TOPIC}' AS subject, '' AS group_id, CAST(topic_id AS text) AS topic FROM (
  SELECT topic_id FROM topic UNION SELECT topic_id FROM deleted_topic
  UNION SELECT topic_id FROM remote_log_partition WHERE delete_state IS NOT NULL
  UNION SELECT topic_id FROM offset_gap UNION SELECT topic_id FROM partition_bounds) known
UNION ALL SELECT '{Subject.OFFSETS}', group_id, topic FROM group_offset GROUP BY 2, 3
UNION ALL SELECT '{Subject.GROUP}', group_id, '' FROM group_state
UNION ALL SELECT '{Subject.SHARE}', group_id, CAST(topic_id AS text) FROM share_state GROUP BY group_id, topic_id
UNION ALL SELECT '{Subject.SETTINGS}', '', ''
""").columns(group_id=ClientText)


class _TopicSummary(NamedTuple):
    """What the manifest's header needs of a topic. A coordinated topic has no replicas."""

    name: str
    is_sealed: bool
    replicas: frozenset[int]
    is_sharded: bool


class Encoded(NamedTuple):
    """A manifest, ready to be joined and stored.

    Attributes:
        digest: Equal for manifests that differ only by the passing of WAL epochs, on every replica.
        used_percent: The size as a share of the largest manifest that can be stored and read.
    """

    members: Sequence[bytes]
    digest: str
    used_percent: int


class ManifestCache:
    """The manifest as of the last `refresh`, in compressed blocks. Calls must not overlap."""

    def __init__(self) -> None:
        # The point up to which the marks have been read. If it is empty, everything is read again.
        self._cursor = ""
        # The monotonic time at which everything is next read again, regardless of the marks.
        self._sweep_due_s = 0.0
        # The manifest's lists, by field name.
        self._lists = defaultdict[str, PackedList](PackedList)
        self._topics: dict[uuid.UUID, _TopicSummary] = {}
        # The topics that a recovery must not adopt: deleted topics, and those of Apache Kafka.
        self._excluded: frozenset[uuid.UUID] = frozenset()
        self._header: dict[str, Any] = {}
        # The cluster version, less the versions that only advanced the WAL epoch.
        self._revision = 0
        # The outcomes of transactions that earlier rebuilds have restored.
        self._decisions: Sequence[StoredDecision] = ()

    @property
    def has_topics(self) -> bool:
        """Whether the cluster has a topic, even if only in the trash."""
        return bool(self._topics or self._lists["deleted_topics"].json_bytes)

    @property
    def settled_version(self) -> int:
        """The version up to which this manifest makes hand-overs obsolete; 0 while a topic is sealed."""
        is_converting = any(topic.is_sealed for topic in self._topics.values())
        return 0 if is_converting else int(self._header["version"])

    async def refresh(self, connection: AsyncConnection) -> None:
        """Brings the manifest up to the connection's snapshot.

        It reads everything in the first call, every `_SWEEP_INTERVAL_S`, and after a call that
        failed halfway. Otherwise it reads what is marked as changed.
        """
        is_sweep_due = time.monotonic() >= self._sweep_due_s
        cursor, marks = await changes_since(
            connection, "" if is_sweep_due else self._cursor, list(Subject)
        )
        header = dict((await connection.execute(manifest.HEADER)).mappings().one())
        self._decisions = await recovered_decisions(connection)
        # An empty cursor makes the next call read everything, in case this one fails.
        self._cursor = ""
        if marks is None:
            await self._read_all(connection)
            self._sweep_due_s = time.monotonic() + _SWEEP_INTERVAL_S
        else:
            await self._read_marked(connection, marks)
        self._revision, self._header, self._cursor = header.pop("revision"), header, cursor

    def encoded(self, decisions: Sequence[StoredDecision] = ()) -> Encoded:
        """Returns the manifest as gzip members, with its digest and its size.

        `decisions` are the outcomes of transactions whose markers may be missing. The manifest gets
        them in addition to the decisions that earlier rebuilds have restored.
        """
        replicas = (topic.replicas for topic in self._topics.values())
        is_sharded = any(topic.is_sharded for topic in self._topics.values())
        header = {
            "format": manifest.format_for(is_sharded=is_sharded),
            **self._header,
            "brokers": sorted(set(self._header["brokers"]).union(*replicas)),
            "decisions": [decision.model_dump() for decision in (*self._decisions, *decisions)],
        }
        # The lists are compressed already, so only the text between them is compressed here:
        #     {<header fields>,"topics":[   <list>   ],"bounds":[   <list>   ...   ]}
        # `opening` is the text before the next comma: first the header, and later each "]".
        opening = json.dumps(header).removesuffix("}")
        members, json_bytes = [], len(opening)
        # Unlike the version, the revision does not rise when a WAL epoch merely passes.
        digests = [json.dumps(header | {"version": self._revision})]
        for name in (*_MODELS, "excluded_topic_ids"):
            entries = self._lists[name]
            members += [member(f'{opening},"{name}":['.encode()), *entries.members()]
            digests.append(str(entries.digest))
            opening, json_bytes = (
                "]",
                json_bytes + len(name) + _LIST_PUNCTUATION_BYTES + entries.json_bytes,
            )
        members.append(member(b"]}"))
        used_fraction = max(
            sum(map(len, members)) / MAX_MANIFEST_BYTES, json_bytes / manifest.MAX_JSON_BYTES
        )
        digest = hashlib.sha256(" ".join(digests).encode()).hexdigest()
        return Encoded(members, digest, int(used_fraction * 100))

    async def _read_all(self, connection: AsyncConnection) -> None:
        """Empties the cache, and fills it again by treating everything in the database as marked."""
        self._lists.clear()
        self._topics, self._excluded = {}, frozenset()
        marks = defaultdict[Subject, set[Mark]](set)
        for rows in (await connection.execute(_EVERYTHING)).partitions(_ROWS_PER_STEP):
            for subject, group_id, topic in rows:
                marks[Subject(subject)].add(Mark(group_id, topic))
            await asyncio.sleep(0)
        await self._read_marked(connection, marks)
        await self._read_excluded(connection)

    async def _read_marked(
        self, connection: AsyncConnection, marks: Mapping[Subject, AbstractSet[Mark]]
    ) -> None:
        """Reads the marked topics, settings, group offsets, groups and share states again."""
        topic_ids = [uuid.UUID(mark.topic) for mark in marks.get(Subject.TOPIC, ())]
        for start in range(0, len(topic_ids), _KEYS_PER_STEP):
            await self._read_topics(connection, topic_ids[start : start + _KEYS_PER_STEP])
        # The excluded topics can change only if a marked topic was excluded, or does not exist.
        may_change_exclusions = any(
            key in self._excluded or key not in self._topics for key in topic_ids
        )
        if may_change_exclusions:
            await self._read_excluded(connection)
        if marks.get(Subject.SETTINGS):
            await self._read_settings(connection)
        for keys in _pages(marks.get(Subject.OFFSETS, ())):
            rows = (await connection.execute(_OFFSETS, _arrays(keys))).mappings()
            # A key without rows keeps the empty text, which removes its entry.
            await self._lists["group_offsets"].update(
                dict[Key, bytes].fromkeys(keys, b"") | dict(map(_offsets_entry, rows))
            )
        for keys in _pages(marks.get(Subject.GROUP, ())):
            groups = tables.group_state
            query = select(groups).where(groups.c.group_id.in_([key.group_id for key in keys]))
            await self._replace("group_states", await _rows(connection, query), _group_key, keys)
        for keys in _pages(marks.get(Subject.SHARE, ())):
            states = await _rows(connection, _SHARE_STATES, _arrays(keys))
            await self._replace("share_states", states, _share_key, keys)

    async def _read_topics(self, connection: AsyncConnection, ids: Sequence[uuid.UUID]) -> None:
        """Reads these topics again, and replaces their entries in every list that is about topics."""
        values, keys = {"topic_ids": ids}, [("", str(topic_id)) for topic_id in ids]
        # The list "topics" has the key (name, id), and the other lists have `keys`. Each old entry
        # of "topics" first gets empty text, which removes it unless a row below replaces it.
        entries = {
            (self._topics.pop(topic_id).name, str(topic_id)): b""
            for topic_id in ids
            if topic_id in self._topics
        }
        for row in await _rows(connection, manifest.SOME_TOPICS, values):
            self._topics[row["topic_id"]] = _summary(row)
            entries[row["name"], str(row["topic_id"])] = _json("topics", row)
            await asyncio.sleep(0)
        await self._lists["topics"].update(entries)
        for name, query in (
            ("bounds", manifest.SOME_BOUNDS),
            ("deleted_topics", manifest.SOME_DELETED),
            ("kept_starts", manifest.SOME_KEPT_STARTS),
        ):
            await self._replace(name, await _rows(connection, query, values), _topic_key, keys)
        # An erased topic does not exist and is excluded. So "erased_topics" can change only if one
        # of these topics does not exist, or was excluded until this refresh.
        is_any_missing = not self._topics.keys() >= set(ids)
        if is_any_missing or self._excluded.intersection(ids):
            erased = await _rows(connection, manifest.SOME_ERASED, values)
            await self._replace("erased_topics", erased, _topic_key, keys)
        gaps = select(tables.offset_gap).where(has_id_of(tables.offset_gap.c.topic_id, ids))
        rows = await _rows(connection, gaps.order_by(*tables.offset_gap.primary_key))
        await self._replace("gaps", rows, _topic_key, keys)

    async def _read_excluded(self, connection: AsyncConnection) -> None:
        """Reads the ids of the topics that a recovery must not adopt, and updates the entries that differ."""
        excluded = frozenset(await connection.scalars(manifest.EXCLUDED))
        # A newly excluded id gets an entry. A formerly excluded id is removed by empty text.
        await self._lists["excluded_topic_ids"].update(
            {
                ("", str(key)): f'"{key}"'.encode() if key in excluded else b""
                for key in excluded ^ self._excluded
            }
        )
        self._excluded = excluded

    async def _read_settings(self, connection: AsyncConnection) -> None:
        """Reads the tables of `_SETTINGS` and the credentials again. Each is one entry, under an empty key."""
        for name in _SETTINGS:
            table = manifest.COPIED_TABLES[name]
            rows = await _rows(connection, select(table).order_by(*table.primary_key))
            await self._replace(name, rows, lambda _: ("", ""), [("", "")])
        rows = await _rows(connection, manifest.CREDENTIALS)
        await self._replace("credentials", rows, lambda _: ("", ""), [("", "")])

    async def _replace(
        self,
        name: str,
        rows: Iterable[RowMapping],
        key_of: Callable[[RowMapping], Key],
        keys: Iterable[Key],
    ) -> None:
        """Replaces the entries of the list `name` with `rows`, which are grouped by `key_of`.

        Each of `keys` that no row has loses its entry.
        """
        texts = defaultdict[Key, list[bytes]](list, {key: [] for key in keys})
        for count, row in enumerate(rows, 1):
            texts[key_of(row)].append(_json(name, row))
            if not count % _ROWS_PER_STEP:
                await asyncio.sleep(0)
        await self._lists[name].update({key: b",".join(values) for key, values in texts.items()})


async def _rows(
    connection: AsyncConnection, query: Executable, values: Mapping[str, Any] | None = None
) -> Sequence[RowMapping]:
    return (await connection.execute(query, values)).mappings().all()


def _pages(marks: Iterable[Mark]) -> list[list[Mark]]:
    ordered = sorted(marks)
    return [
        ordered[start : start + _KEYS_PER_STEP] for start in range(0, len(ordered), _KEYS_PER_STEP)
    ]


def _arrays(marks: Sequence[Mark]) -> dict[str, list[str]]:
    return {
        "group_ids": [mark.group_id for mark in marks],
        "topics": [mark.topic for mark in marks],
    }


def _json(name: str, row: RowMapping) -> bytes:
    return _MODELS[name].model_validate(dict(row)).model_dump_json().encode()


def _topic_key(row: RowMapping) -> Key:
    return "", str(row["topic_id"])


def _group_key(row: RowMapping) -> Key:
    return row["group_id"], ""


def _share_key(row: RowMapping) -> Key:
    return row["group_id"], str(row["topic_id"])


def _offsets_entry(row: RowMapping) -> tuple[Key, bytes]:
    """Returns the key and the JSON of one group's offsets in one topic, from a row of `_OFFSETS`.

    PostgreSQL has encoded the JSON already, as objects with commas between them. Some group ids and
    metadata texts are stored in an escaped form, which `_ESCAPED_MARKER` reveals. Only then is the
    JSON parsed, unescaped and encoded again.
    """
    entry = row["entry"]
    if _ESCAPED_MARKER in entry:
        offsets = [
            offset | {name: from_stored_text(offset[name]) for name in ("group_id", "metadata")}
            for offset in json.loads(f"[{entry}]")
        ]
        entry = json.dumps(offsets)[1:-1]  # Without the list's brackets.
    return (from_stored_text(row["group_id"]), row["topic"]), entry.encode()


def _summary(row: RowMapping) -> _TopicSummary:
    is_coordinated = row["configs"].get(DISKLESS_MODE, "").strip(" ") == "coordinator"
    partitions = () if is_coordinated else row["partitions"]
    replicas = frozenset(broker for partition in partitions for broker in partition["replicas"])
    return _TopicSummary(
        row["name"], is_sealed(row["configs"]), replicas, manifest.has_further_shard(row)
    )
