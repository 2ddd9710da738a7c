"""`JournalMirrors` with real key rings on a file system."""

import pytest
from aquifer_core.errors import CorruptDataError, InvalidRequestError, PreconditionError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.journal.rounds import Head, Round, decode_rounds
from aquifer_core.journal.store import MirrorObject
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.adapters.keys.file_key_ring import FileKeyRing
from aquifer_storage.domain.journal_mirror import JournalMirrors
from fixtures.storage.key_rings import new_key_ring, public_pem, rsa_key

NAME, NEXT = MirrorObject(5, 0, 10, 1), MirrorObject(5, 0, 10, 2)
ROUNDS = Round.after(Head(), 10, 5, b"producer ids and offsets").data


class Bucket:
    def __init__(self, folder):
        self.root = folder / "store"
        self.root.mkdir()
        self.store = FilesystemObjectStore(self.root)
        self.keys = new_key_ring(folder / "keys")
        self.ring = FileKeyRing(self.keys.path)
        self.mirrors, self.plain = self.service(self.ring), self.service(None)

    def service(self, ring, prefix="p/"):
        async def accept():
            return

        return JournalMirrors(self.store, prefix, accept, accept, None, key_ring=ring)

    def path(self, name=NAME, cluster="c", prefix="p"):
        path = self.root / prefix / "_aquifer/journal" / cluster / name.text
        path.parent.mkdir(parents=True, exist_ok=True)
        return path

    async def needed(self):
        return [each.key_id async for each in self.mirrors.key_references()]

    def rotate(self):
        self.keys.put("b")
        self.keys.activate("b")


@pytest.fixture
async def bucket(tmp_path):
    made = Bucket(tmp_path)
    yield made
    await made.store.close()


def with_crc(data):
    return data + crc32c(data).to_bytes(4)


async def test_the_plain_form_is_the_released_one_and_the_first_put_stays(bucket):
    await bucket.plain.put("c", NAME, ROUNDS)
    await bucket.mirrors.put("c", NAME, ROUNDS)
    assert bucket.path().read_bytes() == with_crc(ROUNDS)
    assert await bucket.mirrors.get("c", NAME) == ROUNDS
    assert await bucket.needed() == []

    await bucket.mirrors.put("c", NEXT, ROUNDS)
    stored = bucket.path(NEXT).read_bytes()
    for service in (bucket.mirrors, bucket.plain):
        await service.put("c", NEXT, ROUNDS)
    assert bucket.path(NEXT).read_bytes() == stored
    assert b"producer" not in stored
    assert await bucket.mirrors.get("c", NEXT) == ROUNDS


async def test_a_release_without_encryption_asks_for_an_upgrade(bucket):
    await bucket.mirrors.put("c", NAME, ROUNDS)
    stored = bucket.path().read_bytes()
    assert stored == with_crc(stored[:-4])
    with pytest.raises(PreconditionError, match="upgrade"):
        decode_rounds(stored[:-4])
    with pytest.raises(InvalidRequestError):
        await bucket.plain.put("c", NEXT, stored[:-4])


async def test_an_object_opens_under_another_prefix_but_no_other_name_or_cluster(bucket):
    await bucket.mirrors.put("c", NAME, ROUNDS)
    stored = bucket.path().read_bytes()
    bucket.path(prefix="moved").write_bytes(stored)
    assert await bucket.service(bucket.ring, "moved/").get("c", NAME) == ROUNDS
    for cluster, name in (("c", NEXT), ("other", NAME)):
        bucket.path(name, cluster).write_bytes(stored)
        with pytest.raises(CorruptDataError, match="copied"):
            await bucket.mirrors.get(cluster, name)


async def test_no_change_or_truncation_is_accepted_even_with_a_matching_checksum(bucket):
    await bucket.mirrors.put("c", NAME, ROUNDS)
    data = bucket.path().read_bytes()[:-4]
    for at in range(4, len(data)):
        for changed in (data[:at], data[:at] + bytes([data[at] ^ 0x80]) + data[at + 1 :]):
            bucket.path().write_bytes(with_crc(changed))
            with pytest.raises((CorruptDataError, PreconditionError)):
                await bucket.mirrors.get("c", NAME)


async def test_a_public_key_is_enough_to_write_and_to_repeat(bucket):
    bucket.keys.put("public", public_pem(rsa_key("mirror")))
    bucket.keys.activate("public")
    for _ in range(2):
        await bucket.mirrors.put("c", NAME, ROUNDS)
    assert await bucket.needed() == ["public"]


async def test_a_rewrap_does_not_bring_back_a_deleted_object(bucket, monkeypatch):
    await bucket.mirrors.put("c", NAME, ROUNDS)
    bucket.rotate()
    wrap = bucket.ring.wrap

    async def after_deletion(data_key):
        bucket.path().unlink()
        return await wrap(data_key)

    monkeypatch.setattr(bucket.ring, "wrap", after_deletion)
    assert await bucket.mirrors.rewrap("a") == 0
    assert not bucket.path().exists()


async def test_a_corrupt_object_keeps_every_key_in_use_and_no_other_from_a_rewrap(bucket):
    for name in (NAME, NEXT):
        await bucket.mirrors.put("c", name, ROUNDS)
    intact = bucket.path().read_bytes()
    bucket.path().write_bytes(b"\x01" + intact[1:])
    bucket.rotate()
    for call in (bucket.needed, lambda: bucket.mirrors.rewrap("a")):
        with pytest.raises(CorruptDataError, match=NAME.text):
            await call()
    bucket.path().write_bytes(intact)
    assert await bucket.needed() == ["a", "b"]
