"""Transactions, compared with Apache Kafka."""

import copy

import pytest
from aquifer_broker.protocol.versions import ApiKey
from fixtures.clients.wire_transactions import WireProducer, read_committed

pytestmark = pytest.mark.xdist_group("differential")
_GENERATED = ("producer_id", "transaction_start_time", "last_timestamp", "coordinator_epoch")


def recorder(probe, producer):
    async def record(label, step):
        assert label not in probe.transcript
        probe.transcript[label] = {"result": await step, "epoch": producer.epoch}

    return record


@pytest.mark.parametrize("protocol", [1, 2])
async def test_transaction_lifecycle(compare, protocol):
    async def scenario(probe):
        topic, group = await probe.topic(), await probe.group()
        producer = WireProducer(probe.port, probe.name, protocol)
        record = recorder(probe, producer)
        await record("init", producer.init())
        await record("commit nothing", producer.end(commit=True))
        await record("abort nothing", producer.end(commit=False))
        for number, commit in enumerate([True, False, probe.rng.random() < 0.5]):
            await producer.send(topic, b"%d" % number)
            await record(f"{number} offset", producer.send_offset(group, topic, number))
            await record(f"{number} unstable", producer.offset(group, topic))
            await record(
                f"{number} unknown member",
                producer.send_offset(group, topic, 9, member_id="m", generation_id=4),
            )
            await probe.ask(
                f"{number} describe",
                ApiKey.DESCRIBE_PRODUCERS,
                0,
                topics=[{"name": topic, "partition_indexes": [0, 7]}],
                ignore=_GENERATED,
            )
            before = copy.deepcopy(producer)
            await record(f"{number} end", producer.end(commit=commit))
            await producer.until_state("CompleteCommit" if commit else "CompleteAbort")
            await record(f"{number} late batch", before.produce(topic, b"late"))
            await record(f"{number} late batch v11", before.produce(topic, b"late", version=11))
            await record(f"{number} late offset", before.send_offset(group, topic, 9, add=False))
            await record(f"{number} opposite", before.end(commit=not commit))
            await record(f"{number} retry", before.end(commit=commit))
            await record(f"{number} stable", producer.offset(group, topic))
        await probe.fetch("fetch", topic, offset=6, isolation_level=1)
        await record("read", read_committed(f"127.0.0.1:{probe.port}", topic))

    await compare(scenario)


@pytest.mark.parametrize("protocol", [1, 2])
async def test_fencing_and_invalid_requests(compare, protocol):
    async def scenario(probe):
        topic, group = await probe.topic(), await probe.group()
        old, new = (WireProducer(probe.port, probe.name, protocol) for _ in range(2))
        record = recorder(probe, new)
        await record("unknown id", old.end(commit=True, producer_id=1, producer_epoch=0))
        for timeout_ms in (0, -1, 900_001):
            await record(f"timeout {timeout_ms}", old.init(timeout_ms))
        await record("empty id", old.init(transactional_id=""))
        await record("id without epoch", old.init(producer_id=3))
        await record("init", old.init())
        await old.send(topic, b"a")
        await probe.ask(
            "describe",
            ApiKey.DESCRIBE_TRANSACTIONS,
            0,
            transactional_ids=[probe.name, "absent", ""],
            ignore=_GENERATED,
        )
        for label, filters in {
            "state": {"state_filters": ["Ongoing", "Odd"]},
            "duration": {"duration_filter": 10**9},
        }.items():
            await probe.ask(
                f"list by {label}",
                ApiKey.LIST_TRANSACTIONS,
                1,
                producer_id_filters=[old.producer_id],
                ignore=_GENERATED,
                **filters,
            )
        fields = old.identity | {"topics": [{"name": topic, "partitions": [5]}]}
        await probe.ask(
            "unknown partition",
            ApiKey.ADD_PARTITIONS_TO_TXN,
            3,
            **{f"v3_and_below_{name}": value for name, value in fields.items()},
        )
        await record("other producer id", old.end(commit=True, producer_id=2**62))
        await record("future epoch", old.end(commit=True, producer_epoch=9))
        await record("fence", new.init())
        await record("fenced produce", old.produce(topic, b"b"))
        await record("fenced offset", old.send_offset(group, topic, 1, add=False))
        await record("fenced commit", old.end(commit=True))
        await record("fenced marker", old.write_marker(topic, commit=False, coordinator_epoch=0))
        for version in (1, 2):
            await record(f"fenced add v{version}", old.add(topic, version))
            await record(f"fenced abort v{version}", old.end(commit=False, version=version))
            await record(f"fenced init v{version + 2}", old.init(version=version + 2))
        await record("bump", new.init())
        await record("bump retried", new.init(producer_epoch=new.epoch - 1))
        versions = await probe.ask(
            None, ApiKey.API_VERSIONS, 4, client_software_name="a", client_software_version="1"
        )
        probe.transcript["feature"] = {
            each.name: each.max_version_level
            for each in versions.finalized_features
            if each.name == "transaction.version"
        }

    await compare(scenario)
