"""DeleteAcls does bounded work, however many filters and ACLs there are."""

import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.bounds.access import ACL_COMPARISONS, ACL_MATCHES
from aquifer_core.cluster_metadata.access import AccessChange
from fixtures.api_requests import ANY_ACL
from fixtures.clients.kafka_security import User, acl, secure_properties

COUNT = 1500


@pytest.fixture
async def admin(start_broker, cluster_metadata):
    acls = [acl(f"u{each}", f"read topic t{each}") for each in range(COUNT)]
    await cluster_metadata.access.alter(AccessChange(added_acls=acls))
    return User((await start_broker(**secure_properties())).port("PLAINTEXT"))


async def delete(admin, filters):
    filters = [ANY_ACL | each for each in filters]
    return (await admin.ask(ApiKey.DELETE_ACLS, 3, filters=filters)).filter_results


async def test_too_much_work_is_refused_but_a_filter_for_each_acl_is_served(admin):
    for bound, filters in (
        (ACL_COMPARISONS, [{"host_filter": str(each)} for each in range(COUNT)]),
        (ACL_MATCHES, [{}] * 100),
    ):
        assert all(bound.name in each.error_message for each in await delete(admin, filters))
    repeated = await delete(admin, [{"host_filter": "none"}] * COUNT)
    assert not any(each.error_code for each in repeated)

    filters = [
        {"resource_name_filter": f"t{each}"} if each % 2 else {"principal_filter": f"User:u{each}"}
        for each in range(COUNT)
    ]
    deleted = [
        [each.resource_name for each in result.matching_acls]
        for result in await delete(admin, filters)
    ]
    assert deleted == [[f"t{each}"] for each in range(COUNT)]
    assert not await admin.acls()
