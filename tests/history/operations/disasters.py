"""Operations that need a rebuild. They follow the other operations of their round at once, before the operator has looked."""

import asyncio
import shutil
from contextlib import suppress
from dataclasses import replace

from aquifer.metadata.v1.cluster_recovery_service_pb2 import DescribeRecoveryRequest
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceStub
from aquifer_core.cluster_metadata.recovery import AWAITED_JOURNAL
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from aquifer_standalone.backends import Backends, Store
from aquifer_standalone.life import ProcessFailedError
from aquifer_standalone.process import ProcessState
from aquifer_standalone.stack import Stack
from confluent_kafka import OFFSET_END, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.suite import quick_settings
from history.clients import CLIENT
from history.cluster import RECOVERY_S
from history.operations.actions import add_shard, restore_retention
from history.operations.applications import INPUT, RESULTS
from history.standby import streaming_standby


async def lose_database(site, _, rng):
    """The coordinators may have died just before, and a supervisor may start the brokers on the empty database."""
    cluster = site.cluster
    if rng.random() < 0.5:
        await asyncio.gather(
            *(
                site.child(name).stop() if rng.random() < 0.5 else cluster.kill(name)
                for name in cluster.coordinators
            )
        )
        await asyncio.sleep(rng.choice((0, 5)))
    with cluster.exits_expected(*_stopped_for_rebuild(site)):
        await asyncio.gather(*map(cluster.kill, (*_stopped_for_rebuild(site), "metadata")))
        await site.child("postgres").stop()
        shutil.rmtree(cluster.postgres.root / "postgres")
        for name in ("postgres", "metadata"):
            await site.child(name).start()
        if rng.random() < 0.5:
            with suppress(ProcessFailedError):
                await cluster.broker(cluster.brokers[-1]).start()
                cluster.report("a broker started on the empty database", [cluster.brokers[-1]])
        await _rebuild(site, rng)


async def roll_database_back(site, _, rng, lost_operation=None):
    """A standby that lags takes over under the running processes."""
    async with streaming_standby(site.cluster) as standby:
        await site.cluster.standby_link.refuse()
        if lost_operation:
            await lost_operation(site)
        await site.until_progress()
        with site.cluster.exits_expected(*_stopped_for_rebuild(site)):
            await standby.take_over()
            await _rebuild(site, rng)


async def roll_new_shard_back(site, target, rng):
    """The standby has never heard of a shard that has acknowledged records."""
    await roll_database_back(site, target, rng, add_shard)


async def rehearse(site, _, rng):
    """One address may still name the live cluster. The operator deletes all records of a topic in the rehearsal."""
    live = site.cluster
    owner = await eventually(live.active_coordinator, timeout_s=RECOVERY_S)
    slip = rng.choice(
        [
            {
                "coordinator": {
                    "AQUIFER_COORDINATOR_ADVERTISED": live.coordinator_links[owner].address
                }
            },
            {"broker": {"aquifer.manager.endpoints": live.address("manager")}},
            {"broker": {"aquifer.metadata.endpoints": live.address("metadata"), "node.id": "99"}},
            {"broker": {"remote.log.metadata.endpoints": live.address("metadata")}},
            {"manager": {"AQUIFER_MANAGER_STORAGE__ENDPOINTS": live.address("storage")}},
        ]
    )
    print(f"      {slip}", flush=True)  # noqa: T201
    storage = {
        key: value for key, value in site.child("storage").spec.env.items() if "_S3__" in key
    } | {"AQUIFER_STORAGE_READ_ONLY": "true"}
    root = live.settings.data_dir / "rehearsal"
    (root / "logs").mkdir(parents=True)
    drill = Stack(
        replace(
            quick_settings(root, coordinators=1, storage=storage, **slip),
            backends=Backends(store=Store.EXISTING),
        )
    )
    child = drill.supervisor.child
    try:
        for name in ("postgres", "metadata", "storage"):
            await child(name).start()
        command = AdminCommand(
            **{name: drill.address(name) for name in ("metadata", "manager", "storage")}
        )
        outcome = await command.run("metadata", "rebuild", "--apply", "--broker=1", "--json")
        assert "read_only" in outcome.out, outcome
        await asyncio.gather(child("coordinator").start(), child("manager").start())
        with suppress(ProcessFailedError, KafkaException):
            await child("broker-1").start()
            await command.run("metadata", "confirm", "--apply", "--timeout=5")
            admin = AdminClient(CLIENT | {"bootstrap.servers": drill.bootstrap})
            for each in admin.delete_records(
                [TopicPartition("coordinated", 0, OFFSET_END)], request_timeout=5
            ).values():
                await asyncio.wrap_future(each)
            await asyncio.sleep(2)
    finally:
        await asyncio.gather(
            *(
                child(name).kill()
                for name in ("broker-1", "coordinator", "manager", "storage", "metadata")
            )
        )
        await drill.supervisor.stop()
    shutil.rmtree(root)


def _stopped_for_rebuild(site):
    return ["manager", *(f"broker-{each}" for each in site.cluster.brokers)]


async def _rebuild(site, rng):
    """Follows docs/operate/recovery.md, once `status` asks for it."""
    cluster = site.cluster
    await cluster.expect_status(1, "a lost database is unnoticed", "aquifer metadata rebuild")
    await asyncio.gather(*(site.child(name).stop() for name in _stopped_for_rebuild(site)))
    site.ledger.rebuilds += 1
    await until_recovery(site, lambda state: not state.live_brokers)
    command = ["metadata", "rebuild", "--apply"]
    if rng.random() < 0.5:
        attempt = asyncio.create_task(cluster.aquifer(*command))
        is_halfway = until_recovery(
            site, lambda state: attempt.done() or AWAITED_JOURNAL in state.awaited_brokers
        )
        with suppress(TimeoutError):
            await asyncio.wait_for(is_halfway, rng.choice((rng.uniform(0, 5), RECOVERY_S)))
        print(f"      rebuild interrupted: {attempt.cancel()}", flush=True)  # noqa: T201
        await asyncio.wait([attempt])
    report = (await site.succeeds(*command, done_if='"applied"')).document
    disks = list(filter(site.has_disk, cluster.brokers))
    listed = report["cluster"]["brokers"]
    assert all(each < 1_000_000_000 for each in listed), (
        f"the rebuild awaits stateless brokers: {listed}"
    )
    if listed != disks:
        await site.succeeds(*command, *(f"--broker={each}" for each in disks), done_if='"applied"')
    print(f"      damage: {report['damage'] or report['journal']['damage']}", flush=True)  # noqa: T201
    stopped = [site.child(name) for name in (*_stopped_for_rebuild(site), *cluster.coordinators)]
    await asyncio.gather(
        *(each.start() for each in stopped if each.state is not ProcessState.READY)
    )
    # The restored settings may be those of a moment ago.
    for topic in site.topics.keys() - {INPUT, RESULTS, *site.convertible}:
        await restore_retention(site, topic)
        await site.grow(topic, site.partitions[topic])


async def until_recovery(site, condition):
    async with connect(site.cluster.address("metadata")) as channel:

        async def holds():
            return condition(
                await call_unary(
                    ClusterRecoveryServiceStub(channel).DescribeRecovery, DescribeRecoveryRequest()
                )
            )

        await eventually(holds, timeout_s=RECOVERY_S, interval_s=0.02)
