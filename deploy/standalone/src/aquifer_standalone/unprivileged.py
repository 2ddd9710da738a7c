"""Selects an existing unprivileged user for servers that refuse to run as root."""

import os
import pwd
import stat
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.process.paths import exists

_PREFERRED_USER = "nobody"
_PASSABLE_AND_READABLE = stat.S_IXOTH | stat.S_IROTH


@dataclass(frozen=True, slots=True, kw_only=True)
class UnprivilegedUser:
    """A user to switch to.

    Attributes:
        keep_file_access: The process must keep root's access to files, because its programs or a
            folder above its data are closed to other users.
    """

    uid: int
    gid: int
    keep_file_access: bool


def unprivileged_user(data_dir: Path, programs: Iterable[Path]) -> UnprivilegedUser | None:
    """Chooses the user that runs `programs` on `data_dir`; None if this process is not root.

    If the data folder exists and does not belong to root, its owner is chosen. Otherwise the choice
    is `nobody` or, failing that, any user but root. The system must know the user, because the
    server looks up its own name.

    Raises:
        InvalidConfigurationError: the system knows no user but root, or does not know the folder's
            owner.
    """
    if os.geteuid() != 0:
        return None
    entry = _owner_of(data_dir) or _any_user()
    closed = any(_closed_to_others(path) for path in (data_dir.parent, *programs))
    return UnprivilegedUser(uid=entry.pw_uid, gid=entry.pw_gid, keep_file_access=closed)


def _owner_of(data_dir: Path) -> pwd.struct_passwd | None:
    """Returns the folder's owner, or None if the folder is missing or belongs to root."""
    if not exists(data_dir) or data_dir.stat().st_uid == 0:
        return None
    try:
        return pwd.getpwuid(data_dir.stat().st_uid)
    except KeyError:
        raise InvalidConfigurationError(
            f"{data_dir} belongs to user id {data_dir.stat().st_uid}, which this system does not know"
        ) from None


def _any_user() -> pwd.struct_passwd:
    """Returns `nobody` if that user exists, or else the first user that is not root."""
    users = [entry for entry in pwd.getpwall() if entry.pw_uid != 0]
    if not users:
        raise InvalidConfigurationError(
            "PostgreSQL refuses to run as root and the system has no other user"
        )
    preferred = (entry for entry in users if entry.pw_name == _PREFERRED_USER)
    return next(preferred, users[0])


def _closed_to_others(path: Path) -> bool:
    if path.stat().st_mode & _PASSABLE_AND_READABLE != _PASSABLE_AND_READABLE:
        return True
    return any(not parent.stat().st_mode & stat.S_IXOTH for parent in path.resolve().parents)
