"""A link's login opens only for the purpose that it was sealed for."""

import pytest
from aquifer_core.cluster_metadata.links import login_purpose
from aquifer_core.errors import InvalidRequestError, PreconditionError
from aquifer_storage.adapters.keys.file_key_ring import FileKeyRing
from aquifer_storage.domain.transform.sealed_secrets import seal, unseal
from fixtures.storage.key_rings import new_key_ring

PURPOSE = login_purpose("old", [("kafka", 9092)])


async def test_it_opens_for_the_same_link_and_brokers_only(tmp_path):
    ring = FileKeyRing(new_key_ring(tmp_path).path)
    sealed, key_id = await seal(ring, b"hunter2", PURPOSE)

    assert (key_id, await unseal(ring, sealed, PURPOSE)) == ("a", b"hunter2")
    assert b"hunter2" not in sealed
    assert b"hunter2".hex().encode() not in sealed
    for data, purpose in (
        (sealed, login_purpose("old", [("elsewhere", 9092)])),
        (sealed, login_purpose("new", [("kafka", 9092)])),
        (sealed[:-1], PURPOSE),
        (b"7", PURPOSE),
    ):
        with pytest.raises(InvalidRequestError):
            await unseal(ring, data, purpose)


async def test_without_a_key_nothing_is_stored():
    with pytest.raises(PreconditionError, match="LOGIN_KEY_FILE"):
        await seal(None, b"hunter2", PURPOSE)
