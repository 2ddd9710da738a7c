"""Which process gets a broker id."""

import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.errors import InvalidRequestError, PreconditionError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.client.calls import call_unary
from fixtures.metadata.cluster_calls import CURRENT_FEATURES, fence, register
from fixtures.metadata.metadata_service import set_lease_ends


async def claim(stub, lock_id):
    """Claims id 1 for a new process and returns its incarnation."""
    incarnation = str(KafkaUuid.random())
    request = pb.ClaimBrokerIdRequest(broker_id=1, incarnation=incarnation, lock_id=lock_id)
    await call_unary(stub.ClaimBrokerId, request)
    return incarnation


async def test_only_the_holder_of_the_same_locks_takes_over_a_lease(cluster_stub, metadata_dsn):
    first = await register(cluster_stub, 1, await claim(cluster_stub, "disk"))
    await claim(cluster_stub, "disk")  # killed while it starts
    second = await register(cluster_stub, 1, await claim(cluster_stub, "disk"))
    assert second.broker_epoch > first.broker_epoch
    # As after an outage of the database: overdue, but not expired yet.
    await set_lease_ends(metadata_dsn, in_s=-60)
    for attempt in (claim(cluster_stub, "copy"), register(cluster_stub, 1)):
        with pytest.raises(PreconditionError, match=r"in use by the broker at 127\.0\.0\.1:9093"):
            await attempt
    await fence(cluster_stub, 1)
    third = await register(cluster_stub, 1, await claim(cluster_stub, "copy"))
    assert third.broker_epoch > second.broker_epoch


@pytest.mark.parametrize("ends_in", ["-1 second", "8 days"])
async def test_a_claim_excludes_others_until_it_lapses(cluster_stub, metadata_dsn, ends_in):
    """A claim that ends in days dates from before PostgreSQL's clock was set back."""

    async def end_claims(interval):
        async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
            await connection.execute(
                "UPDATE broker_claim SET expires_at = now() + %s::interval", [interval]
            )

    slow = await claim(cluster_stub, "disk")
    await end_claims("5 minutes")
    for attempt in (claim(cluster_stub, "copy"), register(cluster_stub, 1)):
        with pytest.raises(PreconditionError, match="in use by a broker that is starting"):
            await attempt
    await end_claims(ends_in)
    await register(cluster_stub, 1, await claim(cluster_stub, "copy"))
    with pytest.raises(PreconditionError, match="in use by the broker at"):
        await register(cluster_stub, 1, slow)


async def test_brokers_without_claims_are_told_apart_by_their_directories(cluster_stub):
    first = await register(cluster_stub, 1)
    other = pb.Broker(
        broker_id=1,
        features=CURRENT_FEATURES,
        incarnation=str(KafkaUuid.random()),
        log_dirs=["empty"],
    )
    with pytest.raises(PreconditionError, match="in use by"):
        await call_unary(cluster_stub.RegisterBroker, pb.RegisterBrokerRequest(broker=other))
    assert (await register(cluster_stub, 1)).broker_epoch > first.broker_epoch


async def test_a_claim_needs_a_lock_id(cluster_stub):
    with pytest.raises(InvalidRequestError, match="lock_id"):
        await claim(cluster_stub, "")
