"""The source uses names that Python lacks on macOS only where it has a fallback."""

import re

from fixtures.deployment.members import members

_LINUX_ONLY = re.compile(
    r"\b(?:os\.(?:fdatasync|pipe2|posix_fa\w+|sched_\w+|\w+xattr|[gs]etres[ug]id|splice|copy_file_range"
    r"|memfd_create|eventfd|pidfd_open|getrandom|waitid|O_DIRECT|O_NOATIME|O_PATH|O_TMPFILE|RWF_\w+)"
    r"|select\.(?:epoll|POLLRDHUP)|socket\.(?:TCP_(?:KEEPIDLE|CORK|QUICKACK|USER_TIMEOUT)|SO_PEERCRED)"
    r"|signal\.(?:sigtimedwait|sigwaitinfo|pidfd_send_signal)|resource\.prlimit|time\.CLOCK_BOOTTIME)\b"
)
# Each is behind `sys.platform` or `hasattr`.
_GUARDED = {
    ("launch.py", "os.setresgid"),
    ("launch.py", "os.setresuid"),
    ("filesystem.py", "os.getxattr"),
    ("filesystem.py", "os.setxattr"),
    ("log_file.py", "os.RWF_NOWAIT"),
}


def test_linux_only_names_are_guarded():
    used = {
        (path.name, name)
        for member in members().values()
        for path in member.sources.rglob("*.py")
        for name in _LINUX_ONLY.findall(path.read_text())
    }
    assert used == _GUARDED


def test_files_are_flushed_in_one_place():
    """A bare `fsync` does not reach the disk on macOS."""
    flushing = {
        path.name
        for member in members().values()
        for path in member.sources.rglob("*.py")
        if re.search(r"\bos\.fsync\b|\"fdatasync\"", path.read_text())
    }
    assert flushing == {"durability.py"}
