"""ACLs and SCRAM credentials."""

from dataclasses import replace

import pytest
from aquifer_core.cluster_metadata.access import (
    AccessChange,
    Acl,
    Operation,
    PatternType,
    Permission,
    ResourceType,
    ScramCredential,
)
from aquifer_core.config.withholding import Guard
from aquifer_core.errors import InvalidConfigurationError, InvalidRequestError
from fixtures.broker.cluster_steps import register, snapshot

READ = Acl(
    ResourceType.TOPIC, "t", PatternType.LITERAL, "User:a", "*", Operation.READ, Permission.ALLOW
)
WRITE = READ._replace(operation=Operation.WRITE)
ALICE = ScramCredential(
    name="alice",
    mechanism="SCRAM-SHA-256",
    iterations=4096,
    salt=bytes(16),
    stored_key=bytes(32),
    server_key=b"\1" * 32,
)
ALICE_512 = replace(ALICE, mechanism="SCRAM-SHA-512", stored_key=bytes(64), server_key=bytes(64))


async def test_changes_are_idempotent_and_credentials_are_kept_by_name_and_mechanism(metadata):
    store, renewed = metadata.access, replace(ALICE, iterations=8192)
    for change, acls, credentials in (
        (
            AccessChange(added_acls=[READ, WRITE], added_credentials=[ALICE, ALICE_512]),
            [READ, WRITE],
            {ALICE, ALICE_512},
        ),
        (
            AccessChange(removed_acls=[READ], added_credentials=[renewed]),
            [WRITE],
            {renewed, ALICE_512},
        ),
        (AccessChange(removed_credentials=[("alice", ALICE.mechanism)]), [WRITE], {ALICE_512}),
    ):
        for _ in range(2):
            await store.alter(change)
            state = await store.sync(0, cached=False)
            assert (sorted(state.acls), set(state.credentials)) == (acls, credentials)


async def test_a_change_outdates_caches_and_raises_the_cluster_version(metadata):
    store = metadata.access
    empty = await store.sync(0, cached=False)
    assert (empty.suspended, empty.acls, empty.credentials) == (False, [], [])
    version = (await snapshot(metadata)).version
    await store.alter(AccessChange())
    assert await store.sync(empty.version, cached=True) is None

    await store.alter(AccessChange(added_acls=[READ]))
    assert (await snapshot(metadata)).version == version + 1
    state = await store.sync(empty.version, cached=True)
    assert state.version > empty.version
    assert await store.sync(state.version, cached=True) is None
    assert await store.sync(state.version, cached=False) == state


async def test_an_invalid_entry_fails_the_whole_change(metadata):
    for change in (
        AccessChange(added_acls=[READ, WRITE._replace(principal="a")]),
        AccessChange(added_acls=[READ], removed_acls=[WRITE._replace(resource_name="")]),
        AccessChange(added_acls=[READ], added_credentials=[replace(ALICE, iterations=1)]),
    ):
        with pytest.raises(InvalidRequestError):
            await metadata.access.alter(change)
    assert not (await metadata.access.sync(0, cached=False)).acls


async def test_a_version_from_the_future_suspends_the_state_for_all(metadata):
    store = metadata.access
    await store.alter(AccessChange(added_acls=[READ]))
    future = (await store.sync(0, cached=False)).version + 1
    version = (await snapshot(metadata)).version
    state = await store.sync(future, cached=True)
    assert (state.suspended, state.acls) == (True, [READ])
    assert state.version > future
    assert (await snapshot(metadata)).version == version + 1
    await store.alter(AccessChange(added_acls=[WRITE]))
    assert (await store.sync(0, cached=False)).suspended


async def test_a_broker_without_an_authorizer_does_not_join_a_cluster_with_acls(metadata):
    await register(metadata, 1, features=(Guard.NOBODY,))
    await metadata.access.alter(AccessChange(added_acls=[READ]))
    with pytest.raises(InvalidConfigurationError, match=r"set authorizer\.class\.name"):
        await register(metadata, 2, features=(Guard.NOBODY,))
    await register(metadata, 2, features=(Guard.ACLS,))
    await metadata.access.alter(AccessChange(removed_acls=[READ]))
    await register(metadata, 3, features=(Guard.NOBODY,))
    assert len((await snapshot(metadata)).brokers) == 3
