"""Files are flushed through the drive's cache where the system has a call for that.

The tests give Linux the name that macOS has.
"""

import errno
import fcntl
import os

import pytest
from aquifer_rpc.process.durability import flush_to_disk

F_FULLFSYNC = 51


@pytest.fixture
def flush(tmp_path, monkeypatch):
    """Flushes a file as on macOS, where the full flush fails with a given error, and returns the calls."""

    def run(failure=None, **options):
        calls = []

        def full_flush(_descriptor, command):
            calls.append(command)
            if failure:
                raise OSError(failure, os.strerror(failure))

        with monkeypatch.context() as patch, (tmp_path / "file").open("w") as file:
            patch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
            patch.setattr(fcntl, "fcntl", full_flush)
            patch.setattr(os, "fsync", lambda _: calls.append("fsync"))
            patch.delattr(os, "fdatasync", raising=False)
            flush_to_disk(file.fileno(), **options)
        return calls

    return run


@pytest.mark.parametrize("data_only", [False, True])
def test_the_full_flush_is_used_where_the_file_system_has_it(flush, data_only):
    assert flush(data_only=data_only) == [F_FULLFSYNC]
    assert flush(errno.ENOTSUP, data_only=data_only) == [F_FULLFSYNC, "fsync"]


def test_a_failing_disk_is_not_hidden_by_a_weaker_flush(flush):
    with pytest.raises(OSError, match="Input/output"):
        flush(errno.EIO)
