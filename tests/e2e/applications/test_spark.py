"""Apache Spark's structured streaming with its Kafka source and sink, on stateless brokers."""

import pytest
from fixtures.applications.processes import JVM, compiled, installed, java_application
from fixtures.applications.traffic import feed_of_numbers, running_sums
from fixtures.programs import require_program

pytestmark = [pytest.mark.wide, pytest.mark.alone, pytest.mark.timeout(900)]

# spark-submit opens these packages too.
OPENED = ("java.lang", "java.lang.invoke", "java.net", "java.nio", "java.util", "sun.nio.ch")
OPTIONS = (
    *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED),
    "-Dspark.master=local[2]",
    "-Dspark.sql.shuffle.partitions=2",
    "-Dspark.ui.enabled=false",
)
LOOPBACK = {"SPARK_LOCAL_IP": "127.0.0.1"}


@pytest.fixture
async def spark(tmp_path):
    program = await compiled("SparkSums", installed("spark"), tmp_path / "classes")
    return (require_program("java"), *JVM, *OPTIONS, *program)


async def test_every_record_is_summed_once_across_replaced_brokers_and_a_restart(
    spark, stateless_stack, application_topics, tmp_path
):
    """Spark's Kafka sink may repeat a micro-batch after a restart, but its state counts each input once."""
    stack, topics = stateless_stack, application_topics
    await topics.create("input", "output")
    command = (*spark, stack.bootstrap, tmp_path / "checkpoints")

    async with feed_of_numbers(topics) as feed:
        async with java_application(stack, "spark", *command, env=LOOPBACK) as query:
            await feed.replace_each_broker(stack, query)
        await stack.replace_brokers(*stack.brokers, kill=True)
        async with java_application(stack, "spark-restarted", *command, env=LOOPBACK) as query:
            await feed.finish(query)
            written, expected = await topics.read("output"), running_sums(feed.sent)
            assert written.keys() == expected.keys()
            for key, sums in expected.items():
                assert written[key][-1] == sums[-1]
                assert set(written[key]) <= set(sums)
                assert written[key] == sorted(written[key], key=int)
