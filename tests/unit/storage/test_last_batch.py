"""The end of a segment's data is found without its manifest, or not at all."""

import random

import builders
import pytest
import zstandard
from aquifer_core.formats.batches.record_batch import iter_batches, iter_headers
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.domain.maintenance import last_batch

LOG = builders.log_bytes(60_000, start_offset=100)
BATCHES = [LOG[start:][: 12 + header[1]] for header, start, _ in iter_headers(memoryview(LOG))]


async def found_in(tmp_path, data):
    store = FilesystemObjectStore(tmp_path)
    await store.put("log", data)
    found = await last_batch.find_last_batch(store, "log", len(data))
    await store.close()
    return found


@pytest.mark.parametrize("compress_every", [None, 1, 2])
async def test_plain_and_compressed_chunks_are_passed(tmp_path, monkeypatch, compress_every):
    assert len(BATCHES) > 3
    monkeypatch.setattr(last_batch, "_WINDOW_BYTES", max(map(len, BATCHES)) + 100)
    chunks = [
        zstandard.compress(batch) if compress_every and number % compress_every == 0 else batch
        for number, batch in enumerate(BATCHES)
    ]
    *_, last = iter_batches(LOG)
    assert (await found_in(tmp_path, b"".join(chunks))).offset == last.last_offset


@pytest.mark.parametrize(
    "data",
    [
        b"",
        LOG[:-1],
        LOG + b"x",
        zstandard.compress(LOG)[:-1],
        zstandard.compress(LOG[:-1]),
        random.Random(1).randbytes(9999),
    ],
    ids=["empty", "cut", "extended", "cut frame", "cut in a frame", "encrypted"],
)
async def test_other_data_has_no_end(tmp_path, data):
    assert await found_in(tmp_path, data) is None
