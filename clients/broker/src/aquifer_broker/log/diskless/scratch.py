"""The files of coordinated partitions' copies. They are never flushed, checkpointed or loaded."""

from pathlib import Path
from typing import Final

from aquifer_core.formats.log_dir.segment_files import partition_directory
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache
from aquifer_core.producers.state import ProducerState

from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.dirs.log_dir import unique_name
from aquifer_broker.log.segments.collection import LogSegments
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState

COPIES_DIRECTORY: Final = "diskless.copies"


def create_scratch_log(
    log_dir: Path, topic_id_partition: TopicIdPartition, config: LogConfig, now_ms: int
) -> LogState:
    """An empty log in a directory of its own. Blocks.

    Raises:
        OSError: The disk failed.
    """
    name = partition_directory(topic_id_partition.topic, topic_id_partition.partition)
    directory = log_dir / COPIES_DIRECTORY / unique_name(name, "")
    try:
        directory.mkdir()
    except FileNotFoundError:
        # The log dir itself must exist: it may be a mount point whose disk has gone.
        directory.parent.mkdir(exist_ok=True)
        directory.mkdir()
    return LogState(
        topic_id_partition=topic_id_partition,
        directory=directory,
        config=config,
        segments=LogSegments([LogSegment(directory, 0, config, now_ms=now_ms, create=True)]),
        producers=ProducerState(),
        leader_epochs=LeaderEpochCache(),
        log_start_offset=0,
        first_local_offset=0,
        log_end_offset=0,
        high_watermark=0,
        recovery_point=0,
        is_scratch=True,
    )


def scratch_logs_in(log_dir: Path) -> list[Path]:
    """The directories of all copies. Blocks."""
    return list(log_dir.glob(f"{COPIES_DIRECTORY}/*"))
