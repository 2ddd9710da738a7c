"""File descriptor limits: each log keeps one file open, each segment being read up to three.

Running out of descriptors is not a disk failure, and a restart would meet the same limit. An
operation that has changed nothing therefore fails with a retriable error. Only exhaustion in the
middle of a change takes the log directory offline.
"""

import errno
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from aquifer_broker.log.errors import TooManyOpenFilesError

NO_FREE_FILE: Final = frozenset({errno.EMFILE, errno.ENFILE})
"""Descriptor exhaustion in the process or the system, which is not a disk failure."""


@contextmanager
def needs_free_file(path: Path) -> Iterator[None]:
    """Keeps a lack of file descriptors from counting as a disk failure.

    Wrap work that opens files before it changes anything, or that may be repeated.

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
