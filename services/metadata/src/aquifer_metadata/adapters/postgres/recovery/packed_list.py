"""A long JSON list that is kept compressed, and changed without encoding all of it again.

The entries are sorted by key and divided into *blocks* of up to about `_BLOCK_BYTES`. Each block is
one gzip member, and a change compresses only the blocks that it touches.
"""

import asyncio
import gzip
import hashlib
import json
import zlib
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

Key = tuple[str, str]

_BLOCK_BYTES: Final = 256 * 1024


def member(content: bytes) -> bytes:
    """Returns a gzip member. Readers take consecutive members for one stream."""
    return gzip.compress(content, compresslevel=4, mtime=0)


_COMMA: Final = member(b",")


class _Block(NamedTuple):
    """Consecutive entries. `contents` has their keys, sizes and hashes as compressed JSON."""

    first: Key
    packed: bytes
    contents: bytes
    json_bytes: int
    digest: int


class _Entry(NamedTuple):
    text: bytes
    digest: int


class PackedList:
    """A list of entries in the order of their keys. An entry is one JSON value, or several with commas between them."""

    def __init__(self) -> None:
        self._blocks: list[_Block] = []

    @property
    def digest(self) -> int:
        """A hash of the entries, whatever changes have led to them."""
        return sum(block.digest for block in self._blocks)

    @property
    def json_bytes(self) -> int:
        """The size before compression."""
        return sum(block.json_bytes + 1 for block in self._blocks)

    def members(self) -> Iterator[bytes]:
        """Yields the gzip members of the list, without its brackets."""
        for number, block in enumerate(self._blocks):
            if number:
                yield _COMMA
            yield block.packed

    async def update(self, changes: Mapping[Key, bytes]) -> None:
        """Adds or replaces entries, and removes those whose new text is empty.

        Other tasks run between the blocks.
        """
        first_keys = [block.first for block in self._blocks]
        keys_by_block = defaultdict[int, list[Key]](list)
        # A key belongs to the last block that starts at or before it, or else to the first block.
        for key in changes:
            keys_by_block[max(0, bisect_right(first_keys, key) - 1)].append(key)
        # A block may split or vanish. Going backwards keeps the remaining indexes valid.
        for index in sorted(keys_by_block, reverse=True):
            entries = _unpacked(self._blocks[index]) if first_keys else {}
            for key in keys_by_block[index]:
                if text := changes[key]:
                    entries[key] = _Entry(text, int.from_bytes(hashlib.sha256(text).digest()[:12]))
                else:
                    entries.pop(key, None)
            blocks = []
            for run in _runs(entries):
                blocks.append(_packed(run))
                await asyncio.sleep(0)
            self._blocks[index : index + 1] = blocks


def _runs(entries: Mapping[Key, _Entry]) -> Iterator[dict[Key, _Entry]]:
    """Splits entries, in the order of their keys, into groups of similar size that each make one block."""
    total_bytes = sum(len(entry.text) for entry in entries.values())
    # Divide the bytes evenly among enough blocks: 600 KiB make three blocks of about 200 KiB.
    max_bytes = total_bytes / (total_bytes // _BLOCK_BYTES + 1)
    run, size_bytes = dict[Key, _Entry](), 0
    for key in sorted(entries):
        run[key] = entries[key]
        size_bytes += len(entries[key].text)
        if size_bytes >= max_bytes:
            yield run
            run, size_bytes = {}, 0
    if run:
        yield run


def _packed(entries: Mapping[Key, _Entry]) -> _Block:
    """Compresses entries, which must be in the order of their keys, into a block."""
    content = b",".join(entry.text for entry in entries.values())
    index = [(*key, len(entry.text), entry.digest) for key, entry in entries.items()]
    return _Block(
        first=next(iter(entries)),
        packed=member(content),
        contents=zlib.compress(json.dumps(index).encode(), 1),
        json_bytes=len(content),
        digest=sum(entry.digest for entry in entries.values()),
    )


def _unpacked(block: _Block) -> dict[Key, _Entry]:
    content, position, entries = gzip.decompress(block.packed), 0, {}
    for major, minor, size_bytes, digest in json.loads(zlib.decompress(block.contents)):
        entries[major, minor] = _Entry(content[position : position + size_bytes], digest)
        position += size_bytes + 1  # A comma follows each entry.
    return entries
