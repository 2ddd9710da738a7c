"""A partition's compaction progress.

The file exists in every log that compaction has changed, here or on the replica that it was copied
from.
"""

from pathlib import Path
from typing import Final, NamedTuple

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.log_dir.checkpoint import format_checkpoint, parse_checkpoint
from aquifer_rpc.process.paths import exists

from aquifer_broker.log.atomic_file import write_atomically

_NAME: Final = "cleaner-checkpoint"


class CleanerCheckpoint(NamedTuple):
    """Keys are unique below `first_dirty_offset`; a tombstone expires at `next_horizon_ms`."""

    first_dirty_offset: int = 0
    next_horizon_ms: int = LONG_MAX

    @classmethod
    def load(cls, directory: Path, active_base_offset: int) -> CleanerCheckpoint:
        """Reads the checkpoint of the log in `directory`, or returns the initial one. Blocks.

        A file that is damaged, or that points beyond the base of the active segment, is overwritten
        with the initial checkpoint.
        """
        try:
            # The file has one entry, with the two fields of this class.
            [(_, fields)] = parse_checkpoint((directory / _NAME).read_bytes(), _NAME, 2)
            checkpoint = cls(*map(int, fields))
        except FileNotFoundError:
            return cls()
        except CorruptIndexError, ValueError:
            return cls().save(directory)
        return (
            checkpoint
            if checkpoint.first_dirty_offset <= active_base_offset
            else cls().save(directory)
        )

    @staticmethod
    def exists(directory: Path) -> bool:
        """Whether a log has the file. Blocks."""
        return exists(directory / _NAME)

    def save(self, directory: Path) -> CleanerCheckpoint:
        """Writes the file durably and returns this checkpoint. Blocks."""
        line = f"{self.first_dirty_offset} {self.next_horizon_ms}"
        write_atomically(directory / _NAME, format_checkpoint([line]))
        return self
