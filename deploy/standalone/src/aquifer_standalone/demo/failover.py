"""Kills brokers for the demos, and waits for the failover.

Node ids start at 1, while `Stack.address` takes an index from 0.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from aquifer_core.cluster_metadata.metadata_topic import DEFAULT_NAME
from confluent_kafka.admin import AdminClient, PartitionMetadata

from aquifer_standalone.demo.steps import CLIENT_S, console
from aquifer_standalone.demo.tiers import TierWatch
from aquifer_standalone.stack import STATELESS, Stack

_DEADLINE_S: Final = 120.0
_POLL_S: Final = 0.2


async def show_metadata_topic(stack: Stack) -> None:
    """Wait until the metadata topic would survive the loss of a broker."""
    replicas = stack.settings.brokers
    partitions = await _wait_for_partitions(
        stack.bootstrap,
        DEFAULT_NAME,
        "replicated",
        lambda partition: len(partition.isrs) == replicas,
    )
    console.print(
        f"segment metadata in [bold]{DEFAULT_NAME}[/]: {len(partitions)} partitions, replication factor {replicas}"
    )


async def kill_leader(stack: Stack, topic: str, tiers: TierWatch) -> str:
    """Kill the leader of partition 0 permanently, wait for the failover, and return the surviving
    brokers' addresses.

    Raises:
        TimeoutError: the replicas were not in sync, or none took over.
    """
    before = await _wait_for_partitions(
        stack.bootstrap,
        topic,
        "in sync",
        lambda partition: len(partition.isrs) == len(partition.replicas),
    )
    victim = before[0].leader
    survivors = [node for node in range(1, stack.settings.brokers + 1) if node != victim]
    bootstrap = ",".join(stack.address("broker", node - 1) for node in survivors)

    killed_at = time.monotonic()
    await stack.supervisor.child(f"broker-{victim}").kill()
    with console.status(f"killed broker {victim}; waiting for its lease to expire"):
        after = await _wait_for_partitions(
            bootstrap,
            topic,
            "led by a live broker",
            lambda partition: partition.leader in survivors,
        )
    console.print(
        f"[bold]kill -9 broker {victim}[/]: new leaders after {time.monotonic() - killed_at:.1f} s"
    )
    for number in sorted(number for number in before if before[number].leader == victim):
        console.print(
            f"  partition {number}: leader {after[number].leader}, ISR {after[number].isrs}"
        )
    # `tiers` reports the partitions' state to the demo's later steps. It may learn of the failover
    # later than the brokers, so wait until it shows the new leaders too.
    async for _ in tiers.until(
        lambda states: all(state.leader in survivors for state in states), timeout_s=_DEADLINE_S
    ):
        pass
    return bootstrap


async def replace_all_brokers(stack: Stack, topic: str) -> str:
    """Kills all brokers at once, and starts the same number of new stateless brokers.

    Returns the new brokers' addresses, once they lead all partitions of `topic`.

    Raises:
        TimeoutError: they did not take over.
    """
    old, killed_at = stack.brokers, time.monotonic()
    await asyncio.gather(*(stack.supervisor.child(f"broker-{node}").kill() for node in old))
    with console.status("killed every broker; starting new, empty ones"):
        new = await asyncio.gather(*(stack.add_broker(STATELESS) for _ in old))
        bootstrap = ",".join(stack.address("broker", node - 1) for node in new)
        await _wait_for_partitions(
            bootstrap,
            topic,
            "led by a new broker",
            lambda partition: partition.leader not in (-1, *old),  # -1 means no leader.
        )
    console.print(
        f"[bold]kill -9 all {len(old)} brokers[/]: {len(new)} new, empty, stateless brokers serve"
        f" {topic} after {time.monotonic() - killed_at:.1f} s"
    )
    return bootstrap


async def _wait_for_partitions(
    bootstrap: str, topic: str, description: str, condition: Callable[[PartitionMetadata], bool]
) -> dict[int, PartitionMetadata]:
    """Polls a topic until every partition meets `condition`, and returns the partitions by number.

    `description` names the condition in the `TimeoutError`.
    """
    # Connection errors are expected here, so librdkafka's log is off.
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    deadline = time.monotonic() + _DEADLINE_S
    while time.monotonic() < deadline:
        cluster = await asyncio.to_thread(admin.list_topics, topic, timeout=CLIENT_S)
        partitions: dict[int, PartitionMetadata] = cluster.topics[topic].partitions
        if partitions and all(map(condition, partitions.values())):
            return partitions
        await asyncio.sleep(_POLL_S)
    raise TimeoutError(f"{topic}: not every partition is {description} after {_DEADLINE_S:.0f} s")
