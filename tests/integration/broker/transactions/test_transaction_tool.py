"""Apache Kafka's `kafka-transactions` against a broker node."""

import pytest
from aquifer_standalone.kafka.tools import KafkaTools
from fixtures.apache_kafka.differential import Probe
from fixtures.broker.node import bootstrap
from fixtures.clients.wire_transactions import WireProducer

pytestmark = pytest.mark.wide


@pytest.mark.timeout(300)
async def test_list_describe_and_abort(kafka_installation, broker):
    async def run(line):
        tools = KafkaTools(kafka_installation, bootstrap(broker))
        output = await tools.run("org.apache.kafka.tools.TransactionsCommand", *line.split())
        return [row.split() for row in output.decode().splitlines()[1:]]

    producer = WireProducer(broker.port("PLAINTEXT"), "x")
    await Probe(producer.port, "t").topic()
    assert not await producer.init()
    producer_id = str(producer.producer_id)
    assert await run("describe --transactional-id x") == [
        ["1", "x", producer_id, "0", "Empty", "600000", "None", "None"]
    ]
    await producer.send("t", b"a")
    assert await run("list") == [["x", "1", producer_id, "Ongoing"]]
    await run("abort --topic t --partition 0 --start-offset 0")
    assert broker.services.logs.get("t", 0).last_stable_offset == 2
