"""Wrong clocks in `aquifer status`, and what the processes that have them go by."""

import socket

import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_admin.health.clocks import describe_skews
from aquifer_broker.app import BrokerNode
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_core.runtime.clock import SystemClock
from aquifer_manager.app import Manager
from aquifer_manager.settings import ManagerSettings, RoleSettings
from aquifer_metadata.adapters.postgres.cluster.clocks import SqlClockStore
from fixtures.broker.node import broker_properties
from fixtures.faults.wrong_clocks import DAY_MS, ShiftedClock
from fixtures.polling import eventually


async def test_status_fails_while_a_clock_is_wrong(admin_suite, tmp_path):
    admin = admin_suite.admin
    ahead, behind = ShiftedClock(8 * DAY_MS + 60_000), ShiftedClock(-2 * DAY_MS - 60_000)
    properties = broker_properties(tmp_path / "logs", 2, aquifer_metadata_endpoints=admin.metadata)
    settings = ManagerSettings(
        data_dir=tmp_path / "second manager",
        storage=RoleSettings(
            class_name="aquifer_client.GrpcRemoteStorageManager", endpoints=admin.storage
        ),
        metadata=RoleSettings(
            class_name="aquifer_client.GrpcRemoteLogMetadataManager", endpoints=admin.metadata
        ),
    )

    async def status_is(code, errors):
        outcome = await admin.run("status", "--json")
        assert (outcome.code, outcome.document["errors"]) == (code, errors)
        return True

    async with (
        BrokerNode(BrokerConfig.parse(properties), clock=ahead) as node,
        Manager(settings, clock=behind),
    ):
        assert expiry_time_ms(node.services.clock) < SystemClock().now_ms() + DAY_MS
        manager = f"manager on {socket.gethostname()} ({settings.grpc.listen})"
        errors = [
            "clock: broker 2 is 8d0h ahead of PostgreSQL; synchronize the clocks",
            f"clock: {manager} is 2d0h behind PostgreSQL; synchronize the clocks",
        ]
        await eventually(lambda: status_is(1, errors))
        ahead.shift_ms = behind.shift_ms = 0
        await eventually(lambda: status_is(0, []))


@pytest.mark.parametrize(("sign", "direction"), [(1, "behind"), (-1, "ahead of")])
async def test_postgresql_is_compared_with_the_metadata_service(metadata_database, sign, direction):
    store = SqlClockStore(metadata_database, ShiftedClock(sign * (DAY_MS + 600_000)))
    readings = await store.describe()
    told = pb.DescribeClocksResponse(
        database_time_ms=readings.database_time_ms, service_time_ms=readings.service_time_ms
    )
    assert [each.text for each in describe_skews(told, "here:1")] == [
        f"clock: PostgreSQL is 1d0h {direction} metadata at here:1; synchronize the clocks"
    ]
