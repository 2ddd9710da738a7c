"""The scratch space of a stateless broker: log dirs that last only as long as its process."""

import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from aquifer_core.config.definitions import refusal
from aquifer_core.formats.log_dir.segment_files import META_PROPERTIES_NAME
from aquifer_rpc.process.paths import exists, is_dir

SCRATCH_NAME: Final = "stateless.scratch"
"""No other broker may have this name in the path of a log dir."""

_KEY: Final = "log.dirs"
_TEMPORARY_PREFIX: Final = "aquifer-broker-"


@contextmanager
def scratch_dirs(parents: Sequence[Path]) -> Iterator[tuple[Path, ...]]:
    """Yields an empty, locked directory named `SCRATCH_NAME` in each of `parents`. Blocks.

    Without parents, a temporary directory serves as the only parent. The directories are emptied
    again on exit, but nothing else in a parent is ever deleted. A forked process that leaves the
    context does not empty the directories in `parents`.

    Raises:
        InvalidConfigurationError: A parent is another broker's, or is not writable.
    """
    with ExitStack() as held:
        unique_parents = list(dict.fromkeys(parent.resolve() for parent in parents))
        try:
            if not unique_parents:
                unique_parents = [held.enter_context(_temporary())]
            dirs = tuple(held.enter_context(_emptied(parent)) for parent in unique_parents)
        except OSError as error:
            remedy = f"{error}; set it to a writable directory"
            raise refusal(_KEY, ",".join(map(str, parents)), remedy) from error
        yield dirs


@contextmanager
def _emptied(parent: Path) -> Iterator[Path]:
    """Yields the locked scratch directory in `parent`, and empties it on entry and on exit."""
    if exists(parent / META_PROPERTIES_NAME):
        remedy = "it holds the logs of a broker that is not stateless; use another directory"
        raise refusal(_KEY, str(parent), remedy)
    path = parent / SCRATCH_NAME
    path.mkdir(parents=True, exist_ok=True)
    with ExitStack() as held:
        try:
            held.enter_context(_locked(path))
        except BlockingIOError as error:
            remedy = "another process uses it; stop it or use another directory"
            raise refusal(_KEY, str(parent), remedy) from error
        _empty(path)
        owner_pid = os.getpid()
        try:
            yield path
        finally:
            # A forked child must not empty the directory that its parent is using.
            if os.getpid() == owner_pid:
                with suppress(OSError):  # the next start empties it
                    _empty(path)


@contextmanager
def _temporary() -> Iterator[Path]:
    """Creates a temporary directory, after deleting those that killed brokers left."""
    pattern = f"{_TEMPORARY_PREFIX}*/{SCRATCH_NAME}/{META_PROPERTIES_NAME}"
    # A running broker's directory is safe: `_locked` fails on it with an `OSError`. A starting
    # broker writes `meta.properties` only after locking, so until then its directory does not
    # match.
    for meta_file in Path(tempfile.gettempdir()).glob(pattern):
        with suppress(OSError), _locked(meta_file.parent):
            temporary_dir = meta_file.parent.parent
            if not temporary_dir.is_symlink() and temporary_dir.stat().st_uid == os.getuid():
                shutil.rmtree(meta_file.parent)
                temporary_dir.rmdir()
    with tempfile.TemporaryDirectory(prefix=_TEMPORARY_PREFIX, ignore_cleanup_errors=True) as name:
        yield Path(name)


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Locks the directory itself, because a lock file would be deleted with its contents."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)


def _empty(directory: Path) -> None:
    for child in directory.iterdir():
        if is_dir(child) and not child.is_symlink():
            shutil.rmtree(child)
        else:
            child.unlink()
