"""The stored ACLs, credentials and quotas are bounded, and can always be read and removed."""

import random

import psycopg
import pytest
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_core.bounds.access import ACCESS_CHANGE, ACL_NAMES, QUOTA_NAMES, QUOTAS
from aquifer_core.cluster_metadata.access import AccessChange, Acl
from aquifer_core.cluster_metadata.quotas import QuotaKey
from aquifer_core.errors import InvalidRequestError

pytestmark = pytest.mark.wide

RATE = "producer_byte_rate"


@pytest.fixture
def store(metadata_channel):
    return GrpcClusterMetadata(metadata_channel).access


def insert(dsn, table, columns, count):
    with psycopg.connect(dsn) as connection:
        connection.execute(
            f"INSERT INTO {table} SELECT {columns} FROM generate_series(1, {count}) n"
        )


@pytest.mark.parametrize(
    ("bound", "count", "length"), [(QUOTAS, QUOTAS.most, 8), (QUOTA_NAMES, 8192, 1024)]
)
async def test_a_full_set_of_quotas_can_be_changed_but_not_grow(
    store, metadata_dsn, bound, count, length
):
    columns = f"'{RATE}', true, lpad(n::text, {length}, '0'), false, '', 1"
    insert(metadata_dsn, "client_quota", columns, count)
    first, new = QuotaKey(RATE, "1".zfill(length), None), QuotaKey(RATE, "new", None)
    with pytest.raises(InvalidRequestError, match=bound.name):
        await store.alter_quotas({first: 2.0, new: 1.0})
    quotas = (await store.sync_quotas(None)).quotas
    assert (len(quotas), quotas[first]) == (count, 1.0)
    await store.alter_quotas({first: None, new: 1.0})


async def test_the_longest_names_fit_the_indexes(store):
    user, name = (random.Random(seed).randbytes(512).hex() for seed in (1, 2))
    acl = Acl(2, name, 3, f"User:{user[5:]}", name[:255], 3, 3)
    await store.alter(AccessChange(added_acls=[acl]))
    await store.alter_quotas({QuotaKey(RATE, user, name): 1.0})
    assert (await store.sync(0, cached=False)).acls == [acl]
    assert list((await store.sync_quotas(None)).quotas) == [(RATE, user, name)]
    with pytest.raises(InvalidRequestError, match=ACCESS_CHANGE.name):
        await store.alter_quotas({QuotaKey(RATE, user, str(each)): 1.0 for each in range(3100)})


async def test_acls_stored_beyond_the_size_limit_are_read_and_removed(store, metadata_dsn):
    count = ACL_NAMES.most // 2048 + 2
    columns = "2, lpad(n::text, 1024, '0'), 3, rpad('User:', 1024, 'a'), '*', 3, 3"
    insert(metadata_dsn, "acl", columns, count)
    acls = (await store.sync(0, cached=False)).acls
    assert len(acls) == count
    added = AccessChange(added_acls=[acls[0]._replace(resource_name="t")])
    await store.alter(AccessChange(removed_acls=acls[:1]))
    with pytest.raises(InvalidRequestError, match=ACL_NAMES.name):
        await store.alter(added)
    await store.alter(AccessChange(removed_acls=acls[:20]))
    await store.alter(added)
