"""File-based key ring, reloaded when it changes."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.config.text import parse_edited_json
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.redaction import quotable

from aquifer_storage.adapters.keys.wrapping_keys import WrappingKey, parse_wrapping_key
from aquifer_storage.domain.transform.envelope import WrappedKey, key_unavailable

logger = structlog.get_logger(__name__)

_Fingerprint = tuple[tuple[str, int, int, int, int], ...]

_UNREAD: Final[_Fingerprint] = (("", 0, 0, 0, 0),)
"""A file state that forces a reload."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Loaded:
    """The ring as it was read."""

    active: str
    keys: Mapping[str, WrappingKey]


@dataclass(slots=True)
class _FileStates:
    """The files that one load of the ring has read, and their fingerprint from just before it read them."""

    files: tuple[Path, ...] = ()
    seen: _Fingerprint = ()

    def watch(self, *files: Path) -> None:
        """Stat files before reading them, so that a concurrent change is seen next time."""
        self.files += files
        self.seen += _fingerprint(files)


class FileKeyRing:
    """A key ring described by a JSON file; implements `domain.ports.KeyRing`.

    The file names the active key and the file of every key, relative to its own directory:
    `{"active": "2027", "keys": {"2026": "2026.pem", "2027": "2027.key"}}`. A key file holds a PEM
    RSA key (private, or public for services that only write) or 32 bytes in base64 (AES). The files
    are checked whenever a key is needed, and reloaded on change. An invalid ring is logged and the
    previous one stays in use; the files of both are watched.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._loaded: _Loaded | None = None
        self._states = _FileStates()
        self._last_error = ""
        self._lock = asyncio.Lock()

    async def active_key_id(self) -> str:
        return (await self._ring()).active

    async def fingerprints(self) -> dict[str, str]:
        return {key_id: key.fingerprint for key_id, key in (await self._ring()).keys.items()}

    async def wrap(self, data_key: bytes) -> WrappedKey:
        ring = await self._ring()
        key = ring.keys[ring.active]
        data = await asyncio.to_thread(key.wrap, data_key)
        return WrappedKey(key_id=ring.active, algorithm=key.algorithm, data=data)

    async def unwrap(self, wrapped: WrappedKey) -> bytes:
        """Decrypts a data key with the ring's key that has the id in `wrapped`.

        Raises:
            PreconditionError: The ring lacks that key, has only its public half, or has a different
                key under that id.
        """
        ring = await self._ring()
        key = ring.keys.get(wrapped.key_id)
        if key is None:
            raise key_unavailable(
                wrapped.key_id,
                f"key {wrapped.key_id!r} is not in key ring {self._path}, which has {sorted(ring.keys)}",
            )
        data_key = None
        if key.algorithm == wrapped.algorithm:
            data_key = await asyncio.to_thread(key.unwrap, wrapped.data)
        if data_key is None:
            raise key_unavailable(
                wrapped.key_id,
                f"key {wrapped.key_id!r} of key ring {self._path} cannot unwrap a data key wrapped"
                f" with {wrapped.algorithm} under this id: it is a different key, or only the public"
                " key",
            )
        return data_key

    async def check(self) -> None:
        """Check that a ring is loaded.

        Raises:
            InvalidConfigurationError: no valid ring has been read.
        """
        await self._ring()

    async def close(self) -> None:
        """No-op."""

    async def _ring(self) -> _Loaded:
        """Returns the current ring. Loads it on first use, and again whenever one of its files has changed."""
        async with self._lock:
            loaded = self._loaded
            if loaded is None:
                loaded = self._loaded = await self._load()
            elif await asyncio.to_thread(_fingerprint, self._states.files) != self._states.seen:
                loaded = self._loaded = await self._reload(loaded)
            return loaded

    async def _reload(self, loaded: _Loaded) -> _Loaded:
        """Returns the newly loaded ring, or `loaded` if the new one is invalid. A repeated error is logged once."""
        try:
            return await self._load()
        except InvalidConfigurationError as error:
            if error.message != self._last_error:
                self._last_error = error.message
                logger.error("key_ring_is_refused_and_the_one_before_stays", error=error.message)
            return loaded

    async def _load(self) -> _Loaded:
        """Reads the ring from its files.

        It records the files' states even if the ring is invalid, so that the next change to them is
        noticed.
        """
        states = _FileStates()
        try:
            loaded = await asyncio.to_thread(self._read_files, states)
        except InvalidConfigurationError:
            self._states = states
            raise
        self._states = states
        self._last_error = ""
        logger.info("key_ring_read", active=loaded.active, keys=sorted(loaded.keys))
        return loaded

    def _read_files(self, states: _FileStates) -> _Loaded:
        """Reads the ring's JSON file and every key file that it names, and adds each file to `states`."""
        states.watch(self._path)
        active, names = _parse(self._read(self._path, states, str(self._path)), self._path)
        files = {key_id: self._path.parent / name for key_id, name in names.items()}
        states.watch(*files.values())
        keys = {
            key_id: parse_wrapping_key(
                self._read(file, states, names[key_id]), f"key {key_id!r} in {file}"
            )
            for key_id, file in files.items()
        }
        return _Loaded(active=active, keys=keys)

    def _read(self, path: Path, states: _FileStates, given: str) -> bytes:
        """Returns a file's content, or raises `InvalidConfigurationError`.

        `given` is the file's name as the user wrote it. The error omits that name if it looks like
        a key that was pasted in place of a file name.
        """
        try:
            return path.read_bytes()
        except OSError as error:
            states.seen = _UNREAD  # This matches no real state, so the next use reloads the ring.
            if quotable(given) != given:  # `quotable` masks a text that looks like a secret.
                raise InvalidConfigurationError(
                    f"key ring {quotable(str(self._path))}: a file cannot be read, and its name "
                    "looks like a key; give the name of a file that holds the key"
                ) from None
            raise InvalidConfigurationError(
                f"{path} of key ring {self._path} cannot be read: {error.strerror}"
            ) from error


def _parse(content: bytes, path: Path) -> tuple[str, dict[str, str]]:
    """Return the id of the active key and the file names by key id."""
    try:
        document = parse_edited_json(content)
        active, keys = document["active"], document["keys"]
        names = {str(key_id): Path(str(name)).as_posix() for key_id, name in keys.items()}
    except ValueError as error:
        raise InvalidConfigurationError(f"key ring {path}: {error}") from error
    except (KeyError, TypeError, AttributeError) as error:
        raise InvalidConfigurationError(
            f'{path} is not a key ring: {{"active": id, "keys": {{id: file}}}} is expected'
        ) from error
    if not isinstance(active, str) or active not in names:
        raise InvalidConfigurationError(
            f"the active key {quotable(str(active))!r} is not among the keys of key ring {path}"
        )
    return active, names


def _fingerprint(files: tuple[Path, ...]) -> _Fingerprint:
    """Returns a value that changes whenever one of the files changes. Files that `stat` fails on are left out."""
    states = []
    for file in files:
        try:
            stat = file.stat()
        except OSError:
            continue
        # Include ctime, so that corrected permissions are detected.
        states.append((str(file), stat.st_mtime_ns, stat.st_ctime_ns, stat.st_size, stat.st_ino))
    return tuple(states)
