"""The folder that `aquifer secure` writes.

It has the cluster's secrets, the *record* (`hosts.json`) that lists the hosts of each part, and a
subfolder for each host. A *part* is a program that a host runs, such as a service or a broker.
"""

import fcntl
import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path, PurePosixPath
from typing import Final

from aquifer_core.config.text import NotUtf8Error, parse_edited_json
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.redaction import quotable
from aquifer_rpc.process.paths import exists

from aquifer_admin.credentials import certificates
from aquifer_admin.credentials.authority import FILES, Authority, common_name
from aquifer_admin.credentials.host_files import HOST_FILES, SERVERS, HostFiles, pem_file
from aquifer_admin.credentials.hosts import Host, Hosts, Part
from aquifer_admin.credentials.kept_text import replace_private
from aquifer_admin.output.errors import UsageError

DEFAULT_PATH: Final = PurePosixPath("/etc/aquifer")

_RECORD: Final = "hosts.json"
_HOSTS: Final = "hosts"


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFolder:
    """The folder of one host.

    Attributes:
        changed: the files that this run has written, which the host does not have yet.
        expires: when the first of its certificates expires.
    """

    host: str
    folder: Path
    parts: tuple[Part, ...]
    changed: tuple[str, ...]
    expires: datetime


def parse_path(text: str) -> PurePosixPath:
    """Parses `--path`; raises `UsageError`. Kafka would read `${` as a placeholder, and has no escape for it."""
    if not text.startswith("/") or not text.isprintable() or "${" in text:
        raise UsageError(
            f"invalid path {quotable(text)!r}; --path takes an absolute path, without control characters or ${{"
        )
    return PurePosixPath(text)


def write_folders(
    folder: Path,
    added: Hosts,
    *,
    removed: Sequence[str] = (),
    path: PurePosixPath | None = None,
    renew: bool = False,
) -> tuple[PurePosixPath, list[HostFolder]]:
    """Creates or updates `folder` for the recorded hosts, without `removed` and with `added`.

    It is safe to repeat and to interrupt. It replaces no secret, except the hosts' keys with
    `renew`.

    Returns:
        The path at which each host is to keep its files (`path`, or else the recorded one), and the
            folder of each host.

    Raises:
        UsageError: the hosts do not form a valid cluster. Nothing has changed.
        InvalidConfigurationError: the folder is another program's, is damaged, or cannot be
            written.
    """
    try:
        if not exists(folder):
            # The hosts are validated first, so that a refusal leaves no empty folder behind.
            Hosts.parse({}).changed(added, removed)
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with _locked(folder):
            recorded_hosts, recorded_path = _read_record(folder)
            hosts = recorded_hosts.changed(added, removed)
            path = path or recorded_path
            files = HostFiles(authority=Authority.open(folder), hosts=hosts, path=path)
            lists = {part: [host.address() for host in hosts.by_part[part]] for part in Part}
            _update(folder / _RECORD, json.dumps({"path": str(path), **lists}, indent=2) + "\n")
            (folder / _HOSTS).mkdir(mode=0o700, exist_ok=True)
            return path, [
                _write_host(folder / _HOSTS, files, parts, renew=renew)
                for parts in hosts.by_name().values()
            ]
    except OSError as error:
        raise InvalidConfigurationError(
            f"{error.filename or folder}: {error.strerror}; correct that, and repeat the command"
        ) from None
    except ValueError as error:
        raise InvalidConfigurationError(str(error)) from None


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Holds an exclusive lock on the folder, or raises at once if another run has it.

    Without the lock, two first runs at the same time would each create a CA.
    """
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise InvalidConfigurationError(
                f"another command is writing to {folder}; repeat this one when it has finished"
            ) from None
        yield
    finally:
        os.close(descriptor)


def _read_record(folder: Path) -> tuple[Hosts, PurePosixPath]:
    """Returns the hosts and the path that the last run recorded; no hosts for a new folder.

    The record is written after the secrets and before any host's folder. So while there is no
    record, no secret is in use, and missing ones may be created.

    Raises:
        InvalidConfigurationError: the folder has foreign files, lacks a secret, or has a damaged
            record.
    """
    record = folder / _RECORD
    names = {entry.name for entry in folder.iterdir()}
    if _RECORD not in names:
        # The folder must be empty, or be from an interrupted first run. A run creates `FILES` in
        # order, each through a temporary `NAME.new`, so it leaves only the first few of them.
        found = names - {f"{name}.new" for name in (*FILES, _RECORD)}
        if found != set(FILES[: len(found)]):
            raise InvalidConfigurationError(
                f"{folder} has other files, and no {_RECORD}; name a new or empty folder, or restore that file"
            )
        return Hosts.parse({}), DEFAULT_PATH
    if missing := [name for name in FILES if name not in names]:
        raise InvalidConfigurationError(
            f"{folder / missing[0]} is missing, and a new one would not match what the hosts have;"
            " put it back, or start a new folder for all hosts"
        )
    try:
        saved = parse_edited_json(record.read_bytes())
        # Each part's hosts are parsed like an option with a comma-separated list.
        lists = {part: [",".join(saved[part])] if saved[part] != [] else [] for part in Part}
        return Hosts.parse(lists), parse_path(saved["path"])
    except NotUtf8Error as error:
        raise InvalidConfigurationError(f"{record}: {error}") from None
    except ValueError, TypeError, KeyError, AttributeError, UsageError:
        raise InvalidConfigurationError(f"{record} is damaged; restore it") from None


def _write_host(
    parent: Path, files: HostFiles, parts: Mapping[Part, Host], *, renew: bool
) -> HostFolder:
    """Updates the folder, below `parent`, of one machine that runs `parts`.

    A part keeps its key and certificate unless `renew` is set, or they are missing or not from this
    CA.
    """
    machine = next(iter(parts.values()))
    folder, ca = parent / machine.folder_name, files.authority.ca
    folder.mkdir(exist_ok=True)
    texts: dict[str, str] = {}
    for part, host in parts.items():
        file = folder / pem_file(part)
        pem = file.read_text(errors="replace") if exists(file) else ""
        if renew or not certificates.is_issued_by(pem, ca):
            pem = certificates.issue(ca, common_name(part), [host] if part in SERVERS else [])
        texts |= {file.name: pem} | files.of(part, host)
    # Any other file of this command belongs to a part that was removed from the host.
    for name in HOST_FILES - texts.keys():
        (folder / name).unlink(missing_ok=True)
    changed = []
    for name, text in texts.items():
        if _update(folder / name, text):  # Writes the file, unless it has this text already.
            changed.append(name)
    return HostFolder(
        host=machine.name,
        folder=folder,
        parts=tuple(parts),
        changed=tuple(changed),
        expires=min(certificates.expiry(texts[pem_file(part)]) for part in parts),
    )


def _update(file: Path, text: str) -> bool:
    """Writes a file unless it has this text already, and returns whether it did."""
    if exists(file) and file.read_bytes() == text.encode():
        return False
    replace_private(file, text)
    return True
