"""Each side of a link compacts by itself, and the comparison must still notice a lost record or a returned key."""

import pytest
from aquifer_admin.links.batches import Batch
from aquifer_admin.links.verification import Comparison, _Pair
from aquifer_client.kafka.reads import EARLIEST
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.formats.batches.records import Record, encode_batch


class Log:
    """Each word has one offset: `a=1` is a record, `a=` a tombstone, `a=1!` aborted, and `-` a gap."""

    def __init__(self, text):
        self._words = text.split()

    async def listed(self, timestamp):
        return 0 if timestamp == EARLIEST else len(self._words)

    def seek(self, offsets):
        self._offsets = (offset for offset in offsets if self._words[offset] != "-")

    async def next(self):
        if (offset := next(self._offsets, None)) is None:
            return None
        word = self._words[offset]
        key, value = word.rstrip("!").encode().split(b"=")
        record = Record(offset=offset, timestamp_ms=1, key=key, value=value or None)
        return Batch(RecordBatch(encode_batch([record])), word.endswith("!"))


@pytest.mark.parametrize(
    ("source", "copy", "is_compacted", "difference"),
    [
        ("- b=1 a=2", "a=1 b=1 a=2", True, None),
        ("a=1 b=1 a=2", "- b=1 a=2", True, None),
        ("- b=1 -", "a=1 b=1 a=", True, None),
        ("a=1 -", "a=1 a=2!", True, None),
        ("- b=1 a=2", "a=1 b=1", True, None),
        ("- b=1 a=2!", "a=1 b=1", True, "only at the copy is offset 0"),
        ("- b=1 -", "a=1 b=1 -", True, "only at the copy is offset 0"),
        ("a=1 a=", "a=1 -", True, "only at the copy is offset 0"),
        ("a=1 b=1", "- b=1", True, "only at the source is offset 0"),
        ("a=1 a=2", "- a=2", False, "only the source has offset 0"),
        ("a=1!", "a=1", False, "aborted on only one side"),
    ],
)
async def test_the_latest_records_count(source, copy, is_compacted, difference):
    result = Comparison(topic="t", partition=0)
    await _Pair((Log(source), Log(copy)), is_compacted=is_compacted).compare(result, None)

    assert difference in result.difference if difference else result.difference is None
