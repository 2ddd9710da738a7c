"""Lists of segments in a temporary file, so that a rebuild holds only the partitions that it is working on."""

import pickle
import tempfile
import weakref
import zlib
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from copy import copy
from itertools import groupby, islice
from typing import Final, NamedTuple, Self

from aquifer_core.errors import PreconditionError

_MEMORY_BYTES: Final = 4 * 1024**2
_RUN_ITEMS: Final = 1000


class _Run(NamedTuple):
    """The place in the file of a compressed group of one list's items, and their number."""

    position: int
    size_bytes: int
    items: int


class _File:
    """A temporary file that stays in memory while it is small, and is closed when nothing refers to it."""

    def __init__(self) -> None:
        self._file = tempfile.SpooledTemporaryFile(_MEMORY_BYTES)  # noqa: SIM115
        weakref.finalize(self, self._file.close)

    def append(self, data: bytes) -> int:
        """Writes `data` at the end of the file, and returns its position."""
        try:
            position = self._file.seek(0, 2)
            self._file.write(data)
            self._file.flush()
        except OSError as error:
            raise PreconditionError(
                f"cannot keep the list of segments in a temporary file: {error}; point TMPDIR at a"
                " directory with free space, and repeat"
            ) from error
        return position

    def read(self, run: _Run) -> bytes:
        self._file.seek(run.position)
        return self._file.read(run.size_bytes)


class SpooledLists[K: Hashable, T](Mapping[K, list[T]]):
    """Maps keys to lists that are never empty. Each lookup decodes a new copy of its list."""

    def __init__(self, encode: Callable[[T], object], decode: Callable[..., T]) -> None:
        """`encode` turns an item into built-in values, from which `decode` makes it again."""
        self._encode, self._decode = encode, decode
        self._file = _File()
        self._runs: dict[K, list[_Run]] = {}

    def __getitem__(self, key: K) -> list[T]:
        return [
            self._decode(encoded)
            for run in self._runs[key]
            for encoded in pickle.loads(zlib.decompress(self._file.read(run)))
        ]

    def __iter__(self) -> Iterator[K]:
        return iter(self._runs)

    def __len__(self) -> int:
        return len(self._runs)

    def __contains__(self, key: object) -> bool:
        return key in self._runs

    @property
    def total(self) -> int:
        """The number of items in all lists."""
        return sum(map(self.size_of, self))

    def size_of(self, key: K) -> int:
        """Returns the length of a key's list, without reading it."""
        return sum(run.items for run in self._runs[key])

    def extend(self, key: K, items: Iterable[T]) -> None:
        """Appends to a key's list.

        Raises:
            PreconditionError: The temporary directory is full.
        """
        remaining = map(self._encode, items)
        while encoded := list(islice(remaining, _RUN_ITEMS)):
            data = zlib.compress(pickle.dumps(encoded), 1)
            run = _Run(self._file.append(data), len(data), len(encoded))
            self._runs.setdefault(key, []).append(run)

    def distribute(self, items: Iterable[T], key_of: Callable[[T], K]) -> None:
        """Appends each item to the list of its key. It is fastest if equal keys are adjacent."""
        for key, adjacent in groupby(items, key_of):
            self.extend(key, adjacent)

    def where(self, is_kept: Callable[[K], bool]) -> Self:
        """Returns the lists of some keys, without copying them."""
        selection = copy(self)
        selection._runs = {key: list(runs) for key, runs in self._runs.items() if is_kept(key)}
        return selection
