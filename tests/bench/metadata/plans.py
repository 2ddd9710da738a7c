"""Writes build/metadata-plans.md: how PostgreSQL executes the hot statements of the metadata
service.

python -m bench.metadata.plans [SEGMENTS]      over the table of so many segments that the bench keeps;
                                               ten million by default
"""

import asyncio
import re
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import builders
import psycopg
from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from aquifer_metadata.adapters.postgres.remote_log import fast_writes as plain
from aquifer_metadata.adapters.postgres.remote_log import reads, references
from aquifer_metadata.adapters.postgres.remote_log import write_statements as writes
from aquifer_metadata.adapters.postgres.remote_log.deletions import FIRST_PAGE, UNFINISHED
from aquifer_metadata.adapters.postgres.remote_log.lookups import (
    LOOKUP,
    LookupRequest,
    lookup_values,
)
from aquifer_metadata.adapters.postgres.remote_log.pruning import PRUNE
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key, segment_values
from aquifer_metadata.adapters.postgres.remote_log.runs import RUNS, RunRequest, run_values
from aquifer_standalone.ports import hold_port
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.supervisor import Supervisor
from bench.metadata.databases import (
    CACHE,
    OFFSETS_PER_SEGMENT,
    SEGMENT_BYTES,
    Dataset,
    cached_dataset,
)
from bench.metadata.retention_plans import retention_statements
from bench.metadata.service import LARGE, PER_PARTITION
from sqlalchemy import TextClause
from sqlalchemy.dialects import postgresql

PAGE = Path("build/metadata-plans.md")
_EXPLAIN = "EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF, SUMMARY OFF, BUFFERS OFF) "
_EPOCH = 0
_RUN_BYTES = 2 * SEGMENT_BYTES
"""As many as three segments hold from somewhere in the first one on."""
_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_DIALECT = postgresql.psycopg.dialect()  # type: ignore[no-untyped-call]

Statement = tuple[str, str, Mapping[str, Any]]
"""Title, driver SQL and parameters."""


async def page(segments: int) -> str:
    postgres = EmbeddedPostgres(CACHE, hold_port())
    async with Supervisor([postgres.spec()], data_dir=CACHE):
        dataset = await cached_dataset(postgres.dsn, segments, max(1, segments // PER_PARTITION))
        return _page(dataset)


def _page(dataset: Dataset) -> str:
    parts = [
        "# Query plans of the metadata service",
        "",
        f"`PYTHONPATH=tests python -m bench.metadata.plans` wrote this over {dataset.segments:,} "
        f"segments in {dataset.partitions:,} partitions of {dataset.per_partition:,}: each "
        "statement was run once, and changes were rolled back. The plans show that lookups and "
        "writes touch a fixed number of rows by index, whatever the size of the tables; retention "
        "reads the segments of its one partition, by index and without a sort.",
        "",
    ]
    with closing(psycopg.connect(dataset.dsn)) as connection:
        for title, text, values in _statements(dataset):
            plan = [row[0] for row in connection.execute(_EXPLAIN + text, values)]
            connection.rollback()
            parts += [f"## {title}", "", "```", *map(_short, _telling(plan)), "```", ""]
    return "\n".join(parts)


def _statements(dataset: Dataset) -> Iterator[Statement]:
    tip = dataset.partition(dataset.partitions // 2)
    end = dataset.per_partition * OFFSETS_PER_SEGMENT
    yield from _questions(tip, end)
    yield from _changes(tip, end)
    yield from retention_statements(dataset)
    unfinished = FIRST_PAGE | {"page_size": 500}
    yield "Unfinished partition deletions", _driver_text(UNFINISHED.statement), unfinished
    pruned = {"after": dataset.segments, "before_ms": int(time.time() * 1000), "batch_size": 1000}
    yield "One batch of history pruning", _driver_text(PRUNE), pruned


def _questions(tip: TopicIdPartition, end: int) -> Iterator[Statement]:
    asked = [LookupRequest(tip, _EPOCH, end * part // 8 + 1) for part in range(8)]
    yield "A lookup", LOOKUP.statement.text, lookup_values(asked[4:5])
    yield "Eight lookups that share a statement", LOOKUP.statement.text, lookup_values(asked)
    runs = [RunRequest(tip, _EPOCH, end * part // 8 + 1, _RUN_BYTES) for part in range(8)]
    yield "A run of segments", RUNS.statement.text, run_values(runs[4:5])
    yield "Eight runs that share a statement", RUNS.statement.text, run_values(runs)
    named = partition_key(tip).values
    in_epoch = named | {"leader_epoch": _EPOCH}
    yield "The highest offset of a leader epoch", _driver_text(reads.HIGHEST), in_epoch
    listing = named | {
        "after_offset": end // 2,
        "after_id": partition_key(tip).topic_id,
        "page_size": 500,
    }
    yield "A page of a listing", _driver_text(reads.PAGE.statement), listing


def _changes(tip: TopicIdPartition, end: int) -> Iterator[Statement]:
    segment = builders.remote_segment(tip, end, end + OFFSETS_PER_SEGMENT - 1)
    values = segment_values(segment) | {
        "topic": tip.topic,
        "leader_epoch": _EPOCH,
        "writer_leader_epoch": _EPOCH,
        "version": 1,
        "from_state": 0,
        "now_ms": 0,
        "trace_id": "",
        "reason": "",
    }
    origin = plain.origin_values(_EPOCH, "", 0)
    added = plain.statement_values([plain.add_values(segment) | origin])
    yield "Adding a segment", plain.WRITE.text, added
    finish = RemoteLogSegmentMetadataUpdate(
        segment_id=segment.segment_id,
        event_timestamp_ms=0,
        state=RemoteLogSegmentState.COPY_SEGMENT_FINISHED,
        broker_id=1,
    )
    finished = plain.statement_values([plain.finish_values(finish) | origin])
    yield "Finishing a segment", plain.WRITE.text, finished
    yield "Locking the partition's row", _driver_text(writes.TAKE_PARTITION.statement), values
    yield "Adding a segment, with the row locked", _driver_text(writes.ADD), values
    yield "Moving a segment to another state", _driver_text(writes.UPDATE), values
    yield (
        "Raising the highest offset, and what the new segment covers",
        _driver_text(references.RAISE_HIGHEST_AND_DISPLACE),
        values,
    )
    yield "Making a segment visible to lookups", _driver_text(references.REFERENCE), values


def _driver_text(statement: TextClause) -> str:
    return str(statement.compile(dialect=_DIALECT))


def _telling(plan: Sequence[str]) -> Iterator[str]:
    """Omits plan lines that only pass parameters or report in-memory storage."""
    for line, following in pairwise([*plan, ""]):
        handing_on = "InitPlan" in line and "CTE Scan on q" in following
        if not handing_on and "CTE Scan on q" not in line and "Storage: Memory" not in line:
            yield line


def _short(line: str) -> str:
    """Elides ids and long parameter lists."""
    line = _ID.sub("...", line)
    return line if len(line) <= 160 else line[:157] + "..."


if __name__ == "__main__":
    PAGE.parent.mkdir(exist_ok=True)
    PAGE.write_text(asyncio.run(page(int(sys.argv[1]) if len(sys.argv) > 1 else LARGE)))
