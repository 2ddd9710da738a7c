"""File descriptor limits: each log keeps one file open, each segment being read up to three."""

import errno
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import structlog

from aquifer_broker.log.errors import TooManyOpenFilesError

logger = structlog.get_logger(__name__)

NO_FREE_FILE: Final = frozenset({errno.EMFILE, errno.ENFILE})
"""Descriptor exhaustion in the process or the system, which is not a disk failure."""


def raise_open_files_limit() -> None:
    """Raises the soft limit (often 1,024) to the hard limit, as the JVM does. Idempotent.

    Without a free descriptor, only open files can be read and no segment can roll.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == hard:
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    except (OSError, ValueError) as error:
        logger.warning("open_files_limit_not_raised", limit=soft, hard=hard, error=str(error))


@contextmanager
def needs_free_file(path: Path) -> Iterator[None]:
    """For work that opens files before it changes anything, or that may be repeated.

    Raises:
        TooManyOpenFilesError: There is no free descriptor, in the process or in the system.
    """
    try:
        yield
    except OSError as error:
        if error.errno not in NO_FREE_FILE:
            raise
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        raise TooManyOpenFilesError(
            f"cannot open a file for {path}: {error.strerror}; this process is limited to {soft}"
            " open files and connections: raise its limit (ulimit -n, LimitNOFILE)"
        ) from error
