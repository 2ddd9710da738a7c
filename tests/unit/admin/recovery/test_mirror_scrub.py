"""Which absent or unreadable mirror objects are damage, and which were only deleted with their epoch."""

from types import SimpleNamespace

import pytest
from aquifer_admin.recovery.journal.mirror_scrub import scrub_mirror
from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError, UnavailableError
from aquifer_core.journal.generations import start_of
from aquifer_core.journal.rounds import Head, Round
from aquifer_core.journal.store import EpochUse, MirrorObject
from aquifer_storage.domain.transform.envelope import key_unavailable

EPOCHS = {1: 1, 2: 2, 3: 2, 4: 2, 5: 3, 6: 4, 7: 5, 8: 5, 9: 5}
"""Of each round. The floor is 4, and only epoch 2 below it is used."""


class Journal:
    def __init__(self):
        self.stored, self.head, self.checkpoint = {}, Head(), 8
        self.use = EpochUse(cluster_id="c", floor=4, used=frozenset({(2, 2)}))
        for sequence, epoch in EPOCHS.items():
            written = Round.after(self.head, 10, epoch, b"")
            self.stored[self.name(sequence)], self.head = written.data, written.head

    def name(self, sequence):
        return MirrorObject(EPOCHS[sequence], 0, 10, sequence)

    async def describe(self):
        shard = SimpleNamespace(shard=0, head=self.head, checkpoint_sequence=self.checkpoint)
        return SimpleNamespace(cluster_id="c", wal_floor=4, shards=(shard,))

    async def epoch_use(self, shard=None):
        return self.use

    async def objects(self):
        return list(self.stored)

    async def get(self, name):
        if isinstance(found := self.stored[name], Exception):
            raise found
        return found

    async def findings(self, *, shallow=False):
        found = await scrub_mirror(self, self, shallow=shallow)
        return [(each.problem, each.name or each.detail) for each in found]


@pytest.mark.parametrize(
    ("absent", "detail"),
    [
        ((), None),
        ((1, 5, 6), None),
        ((9,), None),
        ((3,), "rounds 3-3"),
        ((1, 5, 6, 8), "rounds 8-8"),
        ((8, 9), "rounds 8-8"),
        ((1, 2, 3, 4), "the untiered entries of WAL epochs 2-2"),
    ],
)
async def test_only_rounds_that_are_needed_and_were_mirrored_are_missing(absent, detail):
    journal = Journal()
    for each in absent:
        del journal.stored[journal.name(each)]
    assert await journal.findings() == ([("missing", f"no object has {detail}")] if detail else [])


async def test_an_unreadable_object_is_one_finding_unless_it_is_due_for_deletion():
    journal = Journal()
    journal.stored |= {
        journal.name(1): CorruptDataError("rot"),
        journal.name(3): CorruptDataError("rot"),
        journal.name(4): journal.stored[journal.name(2)],
        journal.name(5): RemoteResourceNotFoundError("deleted since the listing"),
        journal.name(7): key_unavailable("a", "no key a"),
        journal.name(8): key_unavailable("a", "no key a"),
    }
    assert await journal.findings() == [
        ("corrupt", "2/0-10-3"),
        ("corrupt", "2/0-10-4"),
        ("unknown_key", "5/0-10-7"),
    ]
    assert await journal.findings(shallow=True) == []
    journal.stored[journal.name(9)] = UnavailableError("the store is down")
    with pytest.raises(UnavailableError):
        await journal.findings()


async def test_an_object_that_a_listing_skips_while_it_is_written_is_not_missing():
    journal = Journal()
    journal.checkpoint = 7
    names = list(journal.stored)
    listings = iter([names[:7], [*names[:7], names[8]]])

    async def objects():
        return next(listings)

    journal.objects = objects
    assert await journal.findings() == []


async def test_the_generation_before_a_rebuild_is_not_needed():
    journal = Journal()
    written = Round.after(start_of(1), 1, 10**9, b"")
    journal.head, journal.checkpoint = written.head, written.head.sequence
    journal.stored[journal.name(8)] = CorruptDataError("rot")
    journal.stored[MirrorObject(10**9, 0, 1, written.head.sequence)] = written.data
    journal.use = EpochUse(cluster_id="c", floor=10**9 - 1, used=frozenset({(0, 10**9 - 1)}))
    assert await journal.findings() == []
