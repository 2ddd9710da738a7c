"""Stores leaders' progress reports on the conversion of topics, and loads the status of conversions.

A report also says whether its leader has the whole log on disk. The column `whole_log_epoch` keeps
that as the leader epoch in which it was true, as `_WAS_PARTIAL`, or as NULL if it is unknown.
"""

import uuid
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any, Final

from aquifer_core.cluster_metadata.transactions import UNFINISHED
from aquifer_core.config.conversion import CONVERSION, Phase, Wait, conversion_of
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.logs import LogKey, log_key, split_key
from aquifer_core.journal.store import LEASE_S, StoredLog
from sqlalchemy import Boolean, func, literal_column, select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import (
    from_uuid,
    has_id_of,
    load_brokers,
    load_topics,
    to_uuid,
)
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.tables import conversion_report, topic, transaction_log
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED
from aquifer_metadata.domain.conversion.ports import ConversionStatus, Report

IS_CONVERTING: Final = literal_column(f"configs ? '{CONVERSION}'", Boolean)
"""Matches topics that are being converted. The key is a literal, because the index does not match a parameter."""

_NOW_MS: Final = "(extract(epoch FROM clock_timestamp()) * 1000)::bigint"
_PROGRESS: Final = ("conversion", "leader_epoch", "waits_for", "tiered_offset", "target_offset")
_COLUMNS: Final = (*_PROGRESS, "log_start_offset", "released_epoch", "producers")
# Marks that a leader lacked the start of its log. The mark stays for the whole conversion, because
# that leader is still a replica, and does not fetch the older records from a successor.
_WAS_PARTIAL: Final = -1
# Needs no lock: a report counts only while its phase and leader epoch are the current ones.
_REPORT: Final = text(f"""
INSERT INTO conversion_report AS r (topic_id, partition, {", ".join(_COLUMNS)}, whole_log_epoch, changed_ms)
SELECT topic_id, partition, :conversion, leader_epoch, :waits_for, :tiered_offset, :target_offset,
  :log_start_offset, :released_epoch, :producers, :whole_log_epoch, {_NOW_MS}
FROM topic_partition JOIN topic USING (topic_id)
WHERE topic_id = :topic_id AND partition = :partition AND leader = :broker_id AND leader_epoch = :leader_epoch
  AND configs ->> '{CONVERSION}' = :conversion
ON CONFLICT (topic_id, partition) DO UPDATE SET {", ".join(f"{column} = excluded.{column}" for column in _COLUMNS)},
  whole_log_epoch = CASE r.whole_log_epoch WHEN {_WAS_PARTIAL} THEN r.whole_log_epoch ELSE excluded.whole_log_epoch END,
  changed_ms = CASE WHEN (r.conversion, r.tiered_offset) = (excluded.conversion, excluded.tiered_offset)
    THEN r.changed_ms ELSE excluded.changed_ms END
""")
# There is no shard until the first attempt begins.
_CLUSTER: Final = text(f"""
SELECT {_NOW_MS} AS now_ms, {DELETION_SUSPENDED} AS is_recovering, coalesce(
  (SELECT bool_and(lease_expires_at > clock_timestamp() AND problem = '') FROM journal_shard),
  EXISTS (SELECT FROM coordinator WHERE seen_at > now() - interval '{LEASE_S} seconds')) AS has_coordinator
""")


class SqlConversionStore:
    """Implements `ConversionStore`."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def report(
        self, broker_id: int, reports: Sequence[Report], logs: Mapping[LogKey, StoredLog]
    ) -> None:
        ordered = sorted(reports, key=lambda report: report.key)
        rows = [_row(report, logs.get(report.key)) | {"broker_id": broker_id} for report in ordered]
        if rows:
            await self._database.write(lambda connection: connection.execute(_REPORT, rows))

    async def situations(self, topic_id: KafkaUuid | None = None) -> Sequence[ConversionStatus]:
        return await self._database.snapshot(
            lambda connection: load_situations(connection, topic_id)
        )


async def load_situations(
    connection: AsyncConnection, topic_id: KafkaUuid | None = None
) -> list[ConversionStatus]:
    """Returns the status of one topic's conversion or of all, sorted by topic name."""
    only_topic = () if topic_id is None else (topic.c.topic_id == to_uuid(topic_id),)
    if not (topics := await load_topics(connection, IS_CONVERTING, *only_topic)):
        return []
    cluster_facts = (await connection.execute(_CLUSTER)).one()._asdict()
    brokers = await load_brokers(connection)
    reports = await _reports(connection, [to_uuid(topic.topic_id) for topic in topics])
    situations: list[ConversionStatus] = []
    for info in topics:
        conversion = conversion_of(info.configs)
        if not conversion:  # The stored state is malformed.
            continue
        transactions = 0
        if conversion.phase is Phase.DRAINING:  # This phase waits for open transactions to end.
            transactions = await _count_unfinished_transactions(connection, info.topic_id)
        situations.append(
            ConversionStatus(
                topic=info,
                conversion=conversion,
                brokers=brokers,
                reports=reports[info.topic_id],
                transactions=transactions,
                **cluster_facts,
            )
        )
    return situations


async def _reports(
    connection: AsyncConnection, topic_ids: Sequence[uuid.UUID]
) -> Mapping[KafkaUuid, Mapping[int, Report]]:
    """Loads the stored reports of these topics, by topic id and partition number."""
    columns = conversion_report.c["topic_id", "partition", "changed_ms", *_PROGRESS]
    is_whole = conversion_report.c.whole_log_epoch.is_not_distinct_from(columns.leader_epoch)
    query = select(*columns, is_whole.label("has_whole_log")).where(
        has_id_of(conversion_report.c.topic_id, topic_ids)
    )
    reports: defaultdict[KafkaUuid, dict[int, Report]] = defaultdict(dict)
    for row in await connection.execute(query):
        fields = row._asdict()
        fields["waits_for"] = Wait(row.waits_for)
        topic_id, number = from_uuid(fields.pop("topic_id")), fields.pop("partition")
        reports[topic_id][number] = Report(key=log_key(topic_id, number), **fields)
    return reports


async def _count_unfinished_transactions(connection: AsyncConnection, topic_id: KafkaUuid) -> int:
    query = select(func.count()).where(
        transaction_log.c.phase.in_([phase.value for phase in UNFINISHED]),
        transaction_log.c.partitions.contains([[str(topic_id)]]),
    )
    return await connection.scalar(query) or 0


def _row(report: Report, log: StoredLog | None) -> dict[str, Any]:
    """Returns the parameters of `_REPORT` for a report and the state of its log, if that was sent."""
    topic_id, partition = split_key(report.key)
    whole_log_epochs = {True: report.leader_epoch, False: _WAS_PARTIAL, None: None}
    return asdict(report) | {
        "topic_id": to_uuid(topic_id),
        "partition": partition,
        "waits_for": report.waits_for.value,
        "log_start_offset": log and log.bounds.log_start_offset,
        "released_epoch": log and log.bounds.released_epoch,
        "producers": log and log.producers,
        "whole_log_epoch": whole_log_epochs[report.has_whole_log],
    }
