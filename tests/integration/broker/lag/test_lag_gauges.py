"""A broker's lag as the SDK collects it. A meter provider is set once for a process, so it runs in its own."""

import asyncio
import subprocess
import sys
from pathlib import Path

from aquifer_broker.lag import metrics as lag_metrics
from aquifer_core.cluster_metadata.groups import ShareState, StoredGroup
from aquifer_core.cluster_metadata.topology import GroupOffset
from fixtures.broker.cluster_steps import broker_epochs, coordinated_by, stored_topic
from fixtures.broker.logs import client_batch
from fixtures.broker.replicated_brokers import ReplicatedBrokers
from fixtures.metadata.cluster_port import running_cluster_port
from fixtures.polling import eventually
from opentelemetry import metrics
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader


async def watch_gauges(root, dsn):
    reader = InMemoryMetricReader()
    metrics.set_meter_provider(MeterProvider([reader]))
    lag_metrics.INTERVAL_S = 0.05

    def collected():
        return {
            (metric.name, point.attributes["aquifer.group"], point.attributes["aquifer.topic"]): (
                point.value
            )
            for resource in reader.get_metrics_data().resource_metrics
            for scope in resource.scope_metrics
            for metric in scope.metrics
            if metric.name.endswith("_group.lag")
            for point in metric.data.data_points
        }

    async with running_cluster_port(dsn) as metadata, ReplicatedBrokers(root, metadata) as brokers:
        await brokers.start(1)
        await (await brokers.create(1)).produce(client_batch(10))
        topic_id = (await stored_topic(metadata)).topic_id
        coordination = coordinated_by(1, await broker_epochs(metadata))
        offset = GroupOffset(topic="t", partition=0, offset=3)
        state = ShareState(topic_id=topic_id, partition=0, start_offset=6)
        await metadata.commit_offsets("g", [offset], coordination)
        await metadata.group_states.put("s", StoredGroup(1, "{}"), 0, coordination)
        await metadata.group_states.reset_shares("s", [state], coordination)
        share = {("aquifer.share_group.lag", "s", "t"): 4}
        both = {("aquifer.consumer_group.lag", "g", "t"): 7, **share}
        await eventually(lambda: collected() == both)

        metadata.available = False
        await eventually(lambda: collected() == {})
        metadata.available = True
        await metadata.delete_offsets("g", None, coordination)
        await eventually(lambda: collected() == share)


def main():
    asyncio.run(watch_gauges(Path(sys.argv[1]), sys.argv[2]))


def test_series_appear_and_vanish(tmp_path, shared_dsn):
    call = f"import runpy, sys; sys.path = {sys.path!r}; runpy.run_path({__file__!r})['main']()"
    done = subprocess.run(
        [sys.executable, "-c", call, tmp_path, shared_dsn],
        capture_output=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr.decode()
