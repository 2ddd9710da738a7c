"""Stores the roster, the list of service processes that report to the metadata service.

A `Replica` here is the report of one such process, and not a replica of a partition.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from aquifer.metadata.v1.roster_service_pb2 import ServiceReplica
from aquifer_core.health.roster import SILENT, STOPPED, Replica
from aquifer_rpc.convert.health import replica_from_pb, replica_to_pb
from aquifer_rpc.telemetry import semconv
from opentelemetry.metrics import Meter, get_meter
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.domain.roster.attendance import FORGOTTEN, SILENT_MS, Process, Roster

# Absolute, because the clock may have been set back.
_AGE_MS: Final = "abs(1000 * extract(epoch FROM now() - {}))::bigint"
# Reports are repeated, so they need not wait for a standby, which may be the thing that has failed.
_LOCAL_COMMIT: Final = "set_config('synchronous_commit', 'local', true)"


class _StoredProcess(NamedTuple):
    """An element of the column `processes`. `report` is a `ServiceReplica` in hex."""

    process_id: int
    state: str
    report: str
    started_ago_ms: int
    reported_ago_ms: int


_EXCHANGE: Final = text(f"""
WITH stored AS (
  INSERT INTO process AS p (process_id, service, state, report, started_at, reported_at)
  SELECT (r ->> 0)::bigint, r ->> 1, r ->> 2, decode(r ->> 4, 'hex'), heard_at, heard_at
  FROM jsonb_array_elements(CAST(:reports AS jsonb)) r,
    LATERAL (SELECT now() - (r ->> 3)::bigint * interval '1 ms') t(heard_at)
  ORDER BY 1
  ON CONFLICT (process_id) DO UPDATE SET
    state = excluded.state,
    report = excluded.report,
    reported_at = excluded.reported_at
  WHERE p.state <> '{STOPPED}'
    AND (
      excluded.state = '{STOPPED}'
      OR p.reported_at NOT BETWEEN excluded.reported_at AND clock_timestamp())
  RETURNING *),
others AS (
  SELECT *
  FROM process
  WHERE process_id NOT IN (SELECT process_id FROM stored)),
pruned AS (
  DELETE FROM process
  WHERE process_id IN (
    SELECT process_id
    FROM (
      SELECT *, row_number() OVER (PARTITION BY service ORDER BY reported_at DESC) AS place
      FROM others
      WHERE state IN ('{STOPPED}', '{SILENT}', '{FORGOTTEN}')) gone
    WHERE place > 200 OR reported_at < now() - interval '30 days'))
SELECT
  (SELECT jsonb_agg(jsonb_build_array(
     process_id, state, encode(report, 'hex'),
     {_AGE_MS.format("started_at")}, {_AGE_MS.format("reported_at")}))
   FROM (TABLE stored UNION ALL TABLE others) p) AS processes,
  ARRAY(SELECT address FROM journal_shard WHERE lease_expires_at > now()) AS owners,
  EXISTS (SELECT FROM broker) OR EXISTS (SELECT FROM topic) AS has_nodes,
  (SELECT level FROM cluster) AS level,
  {_LOCAL_COMMIT},
  (SELECT count(*)
   FROM journal_shard s
   WHERE (lease_expires_at <= clock_timestamp() OR problem <> '')
     AND EXISTS (
       SELECT FROM coordinated_log l
       JOIN topic USING (topic_id)
       WHERE l.shard = s.shard)) AS unserved
""")
_MARK: Final = text(f"""
UPDATE process
SET state = :state
WHERE process_id = ANY(CAST(:ids AS bigint[]))
  AND state NOT IN ('{STOPPED}', '{FORGOTTEN}')
  AND {_AGE_MS.format("reported_at")} > {SILENT_MS}
RETURNING {_LOCAL_COMMIT}
""")


class SqlRosterStore:
    """Implements `RosterStore`.

    To save a statement, an exchange also sets the gauge of shards that have partitions and no
    working owner.
    """

    def __init__(self, database: Database, meter: Meter | None = None) -> None:
        self._database = database
        meter = meter or get_meter("aquifer_metadata")
        self._unserved = meter.create_gauge(**semconv.UNSERVED_SHARDS.arguments)

    async def exchange(self, reports: Mapping[int, Replica]) -> Roster:
        """Stores reports by process id, and returns the whole roster, in one statement.

        A report is skipped if a newer one is stored, or if its process has stopped.
        """
        rows = [
            (process_id, replica.service, replica.state, replica.reported_ago_ms, _encoded(replica))
            for process_id, replica in reports.items()
        ]
        [row] = await self._database.rows(_EXCHANGE, {"reports": json.dumps(rows)})
        self._unserved.set(row.unserved)
        processes = {
            stored.process_id: _process(stored)
            for stored in map(_StoredProcess._make, row.processes or ())
        }
        return Roster(processes, row.owners, row.has_nodes, row.level or 0)

    async def mark(self, process_ids: Sequence[int], state: str) -> None:
        await self._database.execute(_MARK, {"ids": process_ids, "state": state})


def _encoded(replica: Replica) -> str:
    return replica_to_pb(replica).SerializeToString().hex()


def _process(stored: _StoredProcess) -> Process:
    replica = replica_from_pb(ServiceReplica.FromString(bytes.fromhex(stored.report)))
    state = STOPPED if stored.state == FORGOTTEN else stored.state
    replica = replica._replace(state=state, reported_ago_ms=stored.reported_ago_ms)
    return Process(replica, stored.started_ago_ms)
