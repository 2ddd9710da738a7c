"""Follows "Change the listeners" in docs/operate/operations.md, on brokers with disks and a stateless one."""

import pytest
from aquifer_admin.health.listeners import difference_findings
from fixtures.broker.coordinated_cluster import running_coordinated_cluster
from fixtures.clients.kafka_clients import consume, in_thread, produce
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

BROKERS = (1, 2, "stateless")


async def start(cluster, name, *listeners):
    await cluster.start(
        name,
        listeners=",".join(f"{each}://127.0.0.1:0" for each in listeners),
        listener_security_protocol_map="NEW:PLAINTEXT",
        **{"broker.stateless": str(name == "stateless").lower()},
    )


async def test_a_listener_is_replaced_in_two_rolling_restarts(tmp_path, metadata_dsn, monkeypatch):
    written = []

    def servers(listener):
        having = [node for node in cluster.nodes.values() if listener in node.servers]
        return ",".join(f"127.0.0.1:{node.port(listener)}" for node in having)

    async def write(listener):
        written.append(b"%d" % len(written))
        for topic in ("t", "coordinated"):
            await in_thread(produce, servers(listener), topic, written[-1:])

    def withdrawn():
        return [name for name, node in cluster.nodes.items() if node.view.is_draining]

    def findings():
        view = cluster.any.view
        return list(difference_findings([*view.brokers.values()], [*view.topics.values()]))

    async def restart(name, *listeners):
        await cluster.stop(name)
        await start(cluster, name, *listeners)
        await cluster.until(isr=(1, 2))

    async with running_coordinated_cluster(tmp_path, metadata_dsn, monkeypatch, ()) as cluster:
        for name in BROKERS:
            await start(cluster, name, "PLAINTEXT")
        await cluster.create_topic("coordinated")
        await cluster.create(1, 2)
        await write("PLAINTEXT")

        for name in BROKERS:
            await restart(name, "PLAINTEXT", "NEW")
            assert not withdrawn()
            await write("PLAINTEXT")

        await restart(1, "NEW")
        assert withdrawn() == [1]
        [finding] = await eventually(findings)
        assert "no listener PLAINTEXT. It takes no partitions" in finding.cause
        await write("PLAINTEXT")
        await write("NEW")
        await restart(2, "NEW")
        await eventually(lambda: withdrawn() == [2])
        await write("NEW")
        await restart("stateless", "NEW")
        await eventually(lambda: not withdrawn() and not findings())
        await write("NEW")

        for topic in ("t", "coordinated"):
            read = await in_thread(consume, servers("NEW"), topic, len(written))
            assert [message.value() for message in read] == written
