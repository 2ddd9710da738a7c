"""Client quotas."""

import itertools

import pytest
from aquifer_core.cluster_metadata.quotas import DEFAULT, QUOTA_TYPES, QuotaKey
from aquifer_core.errors import InvalidRequestError
from fixtures.broker.cluster_steps import snapshot

ALICE = QuotaKey("producer_byte_rate", "alice", None)


async def test_every_kind_of_entity_is_set_replaced_and_removed(metadata):
    store, names = metadata.access, ("é", DEFAULT, None)
    keys = [
        QuotaKey(*each)
        for each in itertools.product(QUOTA_TYPES, names, names)
        if each[1:] != (None, None)
    ]
    quotas = {key: float(number) for number, key in enumerate(keys, 1)}
    await store.alter_quotas(quotas)
    assert (await store.sync_quotas(None)).quotas == quotas
    del quotas[keys[0]]
    for _ in range(2):
        await store.alter_quotas({keys[0]: None, keys[1]: 2.0**63})
        assert (await store.sync_quotas(None)).quotas == quotas | {keys[1]: 2.0**63}


async def test_a_change_outdates_cached_quotas_but_not_cached_acls(metadata):
    store = metadata.access
    empty, access = await store.sync_quotas(None), await store.sync(0, cached=False)
    version = (await snapshot(metadata)).version
    await store.alter_quotas({})
    assert await store.sync_quotas(empty.version) is None

    await store.alter_quotas({ALICE: 1.0})
    assert (await snapshot(metadata)).version == version + 1
    state = await store.sync_quotas(empty.version)
    assert state.quotas == {ALICE: 1.0}
    assert await store.sync_quotas(state.version) is None
    assert await store.sync_quotas(state.version + 1) == state
    assert await store.sync(access.version, cached=True) is None


async def test_an_invalid_quota_fails_the_whole_change(metadata):
    bob = ALICE._replace(user="bob")
    for key, value in (
        *((bob, each) for each in (0.0, -1.0, 1.5, 1e19, float("inf"), float("nan"))),
        (bob._replace(quota_type="request_percentage"), 1.0),
        (bob._replace(user=None), 1.0),
        (bob._replace(user="a\0"), 1.0),
        (bob._replace(client_id="é" * 513), 1.0),
    ):
        with pytest.raises(InvalidRequestError):
            await metadata.access.alter_quotas({ALICE: 1.0, key: value})
    assert not (await metadata.access.sync_quotas(None)).quotas
