"""DescribeLogDirs and AlterReplicaLogDirs (KIP-113).

A *tail* is the in-memory log of a coordinated partition. The partition's *home* is the broker that
clients see as its leader.
"""

import math
import shutil
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.errors import AquiferError, InvalidConfigurationError, RemoteResourceNotFoundError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.services import ApiHandler
from aquifer_broker.log.base import Log
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.messages.requests import (
    AlterReplicaLogDirsRequest,
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
)
from aquifer_broker.protocol.messages.responses import (
    AlterReplicaLogDirPartitionResult,
    AlterReplicaLogDirsResponse,
    DescribeLogDirsPartition,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
)

logger = structlog.get_logger(__name__)

_MAX_PATH_LENGTH: Final = 4096


class AlterReplicaLogDirsHandler(ApiHandler):
    """Serves AlterReplicaLogDirs v1 and v2."""

    async def __call__(self, call: Call[AlterReplicaLogDirsRequest]) -> AlterReplicaLogDirsResponse:
        """Starts moving logs to other directories of this broker. Remote segments stay where they are."""
        topics: dict[str, list[AlterReplicaLogDirPartitionResult]] = defaultdict(list)
        # As in Kafka, the last directory of a repeated partition counts.
        paths = {
            (topic.name, number): log_dir.path
            for log_dir in call.body.dirs
            for topic in log_dir.topics
            for number in topic.partitions
        }
        for (name, number), path in paths.items():
            code = await self._move(name, number, path)
            topics[name].append({"partition_index": number, "error_code": code})
            await call.pace.pause()
        return {
            "results": [
                {"topic_name": name, "partitions": partitions}
                for name, partitions in topics.items()
            ]
        }

    async def _move(self, topic: str, partition: int, log_dir: str) -> ErrorCode:
        """Starts to move one log to `log_dir`, and returns Kafka's error code for the attempt."""
        known = self._services.view.topic(topic)
        if known is None or known.partition(partition) is None:
            return ErrorCode.unknown_topic_or_partition
        if len(log_dir) > _MAX_PATH_LENGTH:
            return ErrorCode.log_dir_not_found
        try:
            await self._services.logs.move_log(topic, partition, Path(log_dir))
        except InvalidConfigurationError:
            return ErrorCode.log_dir_not_found
        except RemoteResourceNotFoundError:
            # kafka-reassign-partitions retries this until the reassignment has created the replica.
            return ErrorCode.replica_not_available
        except AquiferError as error:
            return error_code_of(error)
        return ErrorCode.none


class DescribeLogDirsHandler(ApiHandler):
    """Serves DescribeLogDirs v1 to v5. No directory is cordoned."""

    async def __call__(self, call: Call[DescribeLogDirsRequest]) -> DescribeLogDirsResponse:
        """Returns the sizes of this broker's logs and of ongoing moves, by log directory."""
        logs = self._services.logs
        wanted = _wanted(call.body.topics)
        replicas: list[tuple[Log, Path, DescribeLogDirsPartition]] = [
            (log, log.log_dir, _replica(log, log.size_bytes)) for log in logs.logs()
        ]
        # A tail is in no log dir, but tools expect one, so it is listed in the first that is online.
        online_dirs = [path for path, _, online in logs.log_dir_states() if online]
        if online_dirs:
            home_tails = filter(self._is_home, logs.tails())
            replicas += [
                (log, online_dirs[0], _replica(log, log.logical_bytes)) for log in home_tails
            ]
        # A log that is being moved to another directory is also listed there, as a future replica.
        replicas += [
            (move.log, move.log_dir, _future_replica(move.log, move.lag_bytes))
            for move in logs.future_logs()
            if move.log_dir != move.log.directory.parent
        ]
        by_dir: dict[Path, dict[str, list[DescribeLogDirsPartition]]] = defaultdict(
            lambda: defaultdict(list)
        )
        for log, path, entry in replicas:
            topic, partition = log.topic_id_partition.topic, log.topic_id_partition.partition
            if wanted is None or partition in wanted.get(topic, ()):
                by_dir[path][topic].append(entry)
        results = [
            _log_dir(path, online, by_dir[path]) for path, _, online in logs.log_dir_states()
        ]
        return {"error_code": ErrorCode.none, "results": results}

    def _is_home(self, tail: Log) -> bool:
        """Whether this broker is a tail's home.

        Tools add up the sizes, so only its home reports a coordinated partition.
        """
        tip = tail.topic_id_partition
        hosted = self._services.partitions.get(tip.topic, tip.partition)
        return hosted is not None and hosted.is_assigned_leader


def _replica(log: Log, size_bytes: int) -> DescribeLogDirsPartition:
    return {
        "partition_index": log.topic_id_partition.partition,
        "partition_size": size_bytes,
        "offset_lag": 0,
        "is_future_key": False,
    }


def _future_replica(log: Log, lag_bytes: int) -> DescribeLogDirsPartition:
    local_offsets = log.log_end_offset - log.local_log_start_offset
    return _replica(log, log.size_bytes - lag_bytes) | {
        # An estimate: a move copies bytes, not records.
        "offset_lag": math.ceil(local_offsets * lag_bytes / max(log.size_bytes, 1)),
        "is_future_key": True,
    }


def _wanted(topics: Iterable[DescribableLogDirTopic] | None) -> dict[str, set[int]] | None:
    return None if topics is None else {topic.topic: set(topic.partitions) for topic in topics}


def _log_dir(
    path: Path, online: bool, topics: dict[str, list[DescribeLogDirsPartition]]
) -> DescribeLogDirsResult:
    """Returns the response entry of one log directory, with an error if it is offline or unreadable."""
    usage = _usage(path) if online else None
    answer: DescribeLogDirsResult = {
        "error_code": ErrorCode.none if usage is not None else ErrorCode.kafka_storage_error,
        "log_dir": str(path),
        "topics": [{"name": name, "partitions": partitions} for name, partitions in topics.items()],
    }
    if usage is not None:
        answer["total_bytes"], answer["usable_bytes"] = usage
    return answer


def _usage(path: Path) -> tuple[int, int] | None:
    """Total and free bytes; None if the directory has failed."""
    try:
        usage = shutil.disk_usage(path)
        return usage.total, usage.free
    except OSError as error:
        logger.warning("log_dir_unreadable", log_dir=str(path), error=str(error))
        return None
