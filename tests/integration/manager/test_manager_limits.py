"""Limits of the manager, and of its calls to brokers."""

from dataclasses import replace
from pathlib import Path

import pytest
from aquifer_broker.tiering.copy import broker_log_servicer
from aquifer_core.bounds import services as bounds
from aquifer_core.errors import InvalidRequestError
from aquifer_core.remote_log.local_log import LogQuery
from aquifer_manager.adapters import broker_logs
from aquifer_manager.adapters.broker_logs import GrpcBrokerLogs
from aquifer_rpc.channel import connect
from aquifer_rpc.convert.known_epochs import description_with_known_epochs
from fixtures.broker.logs import client_batch
from fixtures.broker.tiered_broker import TieredBroker, fill
from fixtures.manager.service import manager_bench
from fixtures.manager.world import partition


async def test_refused_announcements_register_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounds, "MANAGED_PARTITIONS", replace(bounds.MANAGED_PARTITIONS, most=2))
    monkeypatch.setattr(bounds, "MANAGED_BROKERS", replace(bounds.MANAGED_BROKERS, most=1))
    tips = [partition(number=number) for number in range(3)]
    async with manager_bench(tmp_path) as bench:
        with pytest.raises(InvalidRequestError, match="address or incarnation"):
            await bench.register(address="h" * 1001)
        await bench.register()
        await bench.register()
        with pytest.raises(InvalidRequestError, match="Brokers of a manager"):
            await bench.register(2)
        with pytest.raises(InvalidRequestError, match="Partitions of a manager"):
            await bench.lead(*tips)
        with pytest.raises(InvalidRequestError, match="Length of a topic name"):
            await bench.lead(tips[0], replace(tips[1], topic="t" * 250))
        assert not list(bench.manager.manager.list_partitions())
        await bench.lead(*tips[:2])
        await bench.lead(*tips[:2], epoch=1)


async def test_logs_that_do_not_fit_into_one_response_are_described_in_several(
    tiered: TieredBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After an outage, 500 logs with 1,000 uncopied segments each take 17 MB."""
    limit = replace(bounds.LOG_DESCRIPTIONS, most=300)
    monkeypatch.setattr(broker_log_servicer, "LOG_DESCRIPTIONS", limit)
    queries = []
    for number in range(9):
        hosted = await tiered.create(f"topic-{number}")
        await fill(hosted, 1, batches=1)
        queries.append(LogQuery(topic_id_partition=hosted.topic_id_partition, max_segments=1))
    async with connect(tiered.tiering.broker_log_address) as channel:
        logs = GrpcBrokerLogs(channel, call_timeout_s=30, copy_timeout_s=1, copy_stall_timeout_s=1)
        with pytest.raises(InvalidRequestError, match=limit.name):
            await logs._describe_logs(queries)
        found = await logs.describe_logs(queries)
        with pytest.raises(InvalidRequestError, match=bounds.DESCRIBED_LOGS.name):
            await logs.describe_logs(queries[:1] * 2001)
    assert [each and each.topic_id_partition for each in found] == [
        each.topic_id_partition for each in queries
    ]


async def test_leader_epochs_are_described_once(tiered: TieredBroker, monkeypatch) -> None:
    hosted = await tiered.create()
    for epoch in range(1, 20):
        await hosted.log.append(client_batch(1), leader_epoch=epoch)
    query, sent = LogQuery(topic_id_partition=hosted.topic_id_partition), []
    await tiered.stop_manager()

    def read(message, known):
        sent.append(len(message.leader_epochs))
        return description_with_known_epochs(message, known)

    monkeypatch.setattr(broker_logs, "description_with_known_epochs", read)
    async with connect(tiered.tiering.broker_log_address) as channel:
        logs = GrpcBrokerLogs(channel, call_timeout_s=30, copy_timeout_s=1, copy_stall_timeout_s=1)
        for epoch in (20, 20, 21):
            await hosted.log.append(client_batch(1), leader_epoch=epoch)
            [log] = await logs.describe_logs([query])
            assert log.leader_epochs == hosted.log.leader_epochs.entries
    assert sent == [20, 0, 1]
