"""A quick, seeded run of the targets of `make fuzz`. Each target states its invariant."""

import random
import tracemalloc

import pytest
from fuzz import batches, manifests, requests, wal
from fuzz.mutation import mutated


@pytest.mark.parametrize(
    ("target", "attempts"),
    [(requests, 5000), (batches, 1000), (wal, 3000), (manifests, 1500)],
    ids=["requests", "batches", "wal", "manifests"],
)
def test_changed_input_is_read_or_refused_within_its_memory(target, attempts):
    rng, seeds, accepted = random.Random(1), list(target.seeds()), 0
    assert all(map(target.check, seeds))
    tracemalloc.start()
    try:
        for _ in range(attempts):
            data = rng.choice(seeds)
            for _ in range(rng.choice([1, 1, 2, 4])):
                data = mutated(rng, data)
            tracemalloc.clear_traces()
            try:
                accepted += target.check(data)
                assert tracemalloc.get_traced_memory()[1] < target.MEMORY_BYTES
            except BaseException as error:
                error.add_note(f"input: {data.hex()}")
                raise
    finally:
        tracemalloc.stop()
    assert attempts // 50 < accepted < attempts, "the changes must reach past the checksums"
