"""Reads near the log end use the positions of the last batches, and agree with a scan of the file."""

import random

from aquifer_broker.log.segments.batch_scan import find_batch
from aquifer_broker.log.values import FetchIsolation
from fixtures.broker.logs import client_batch


async def test_a_batch_is_found_after_any_appends_and_truncations(workshop):
    log, rng = await workshop.open(), random.Random(1)
    for step in range(1, 201):
        await log.append(client_batch(rng.randint(1, 3)), leader_epoch=0)
        if step in (90, 95):
            await log.truncate_to(log.log_end_offset - 7)
        if not step % 5:
            segment = log._state.segments.active
            for offset in range(max(0, log.log_end_offset - 150), log.log_end_offset + 2):
                place = find_batch(segment.log_file, 0, offset)
                assert segment.find(offset) == place
                assert segment.position_of(offset) == (place or [segment.size_bytes])[0]


async def test_a_follower_gets_no_partial_batch(workshop):
    log, batch = await workshop.open(), client_batch(value=bytes(1000))
    for _ in range(4):
        await log.append(batch, leader_epoch=0)
    for limit, batches in ((1, 1), (2 * len(batch) - 1, 1), (2 * len(batch), 2), (10_000, 3)):
        read = await log.read(1, limit, isolation=FetchIsolation.LOG_END)
        assert len(read.records) == batches * len(batch)
