"""A second broker with the id of a registered one, on the real metadata service."""

import asyncio
import shutil
from contextlib import suppress

import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_broker.app import BrokerNode
from aquifer_broker.cluster.id_claim import lock_id
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.app import running_server
from aquifer_rpc.client.calls import call_unary
from fixtures.broker.node import broker_properties
from fixtures.metadata.cluster_calls import fence, register
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.polling import eventually

pytestmark = pytest.mark.wide


def node(log_dir, metadata):
    endpoint = f"127.0.0.1:{metadata.port}"
    properties = broker_properties(log_dir, aquifer_metadata_endpoints=endpoint)
    return BrokerNode(BrokerConfig.parse(properties))


async def leave_lease(stub, log_dir):
    """Leaves what a killed broker does: a lock file and a lease."""
    log_dir.mkdir()
    (log_dir / ".lock").touch()
    incarnation = str(KafkaUuid.random())
    claim = pb.ClaimBrokerIdRequest(
        broker_id=1, incarnation=incarnation, lock_id=lock_id([log_dir])
    )
    await call_unary(stub.ClaimBrokerId, claim)
    return await register(stub, 1, incarnation)


@pytest.mark.parametrize("disk", ["empty", "copied"])
async def test_a_second_process_is_refused_before_it_opens_a_log(tmp_path, metadata_dsn, disk):
    settings = metadata_settings(metadata_dsn)
    # Frequent heartbeats, but no expiry.
    cluster = settings.cluster.model_copy(update={"broker_lease_ms": 600})
    async with (
        running_server(settings.model_copy(update={"cluster": cluster})) as metadata,
        node(tmp_path / "first", metadata) as first,
    ):
        await first.services.metadata.create_topics([NewTopic(name="t", assignments={0: (1,)})])
        await eventually(lambda: first.services.partitions.get("t", 0).is_leader)
        epoch = first.view.broker_epoch
        if disk == "copied":
            with suppress(shutil.Error):  # temporary files vanish meanwhile
                shutil.copytree(tmp_path / "first", tmp_path / "second")
        second = node(tmp_path / "second", metadata)
        with pytest.raises(InvalidConfigurationError) as refused:
            await second.__aenter__()
        address = f"127.0.0.1:{first.port('PLAINTEXT')}"
        assert f"node.id=1 is in use by the broker at {address}" in refused.value.message
        assert not second.servers
        assert (tmp_path / "second" / "t-0").exists() == (disk == "copied")
        assert (first.view.broker_epoch, first.superseded) == (epoch, False)


async def test_a_restart_on_the_same_disk_does_not_wait_for_the_lease(
    tmp_path, metadata_server, cluster_stub
):
    """Leases never expire here."""
    killed = await leave_lease(cluster_stub, tmp_path / "disk")
    async with asyncio.timeout(60), node(tmp_path / "disk", metadata_server) as restarted:
        assert restarted.view.broker_epoch > killed.broker_epoch


async def test_a_broker_with_a_new_disk_starts_once_the_lease_has_ended(
    tmp_path, metadata_server, cluster_stub
):
    killed = await leave_lease(cluster_stub, tmp_path / "old")
    replaced = node(tmp_path / "new", metadata_server)
    starting = asyncio.create_task(replaced.__aenter__())
    await eventually((tmp_path / "new" / "meta.properties").exists)
    await asyncio.sleep(1)
    assert not starting.done()
    await fence(cluster_stub, 1)
    await starting
    assert replaced.view.broker_epoch > killed.broker_epoch
    await replaced.__aexit__()
