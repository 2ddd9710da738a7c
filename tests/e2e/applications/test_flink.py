"""Apache Flink with its exactly-once Kafka sink, on stateless brokers."""

from contextlib import closing

import pytest
from fixtures.apache_kafka.linking import Move
from fixtures.applications.processes import JVM, compiled, installed, java_application
from fixtures.applications.traffic import Topics, feed_of_numbers, running_sums
from fixtures.polling import eventually
from fixtures.programs import require_program

pytestmark = [pytest.mark.wide, pytest.mark.alone, pytest.mark.timeout(900)]

SETTINGS = (
    "parallelism.default=2",
    "execution.checkpointing.interval=2s",
    "execution.checkpointing.externalized-checkpoint-retention=RETAIN_ON_CANCELLATION",
    *(f"{server}.bind-host=127.0.0.1" for server in ("jobmanager", "taskmanager")),
    "rest.bind-address=127.0.0.1",
    "rest.bind-port=0",
)


@pytest.fixture
async def flink(tmp_path):
    program = await compiled("FlinkSums", installed("flink"), tmp_path / "classes")
    return (require_program("java"), *JVM, "-Dorg.slf4j.simpleLogger.showDateTime=true", *program)


def newest_checkpoint(folder):
    complete = [file.parent for file in folder.glob("*/chk-*/_metadata")]
    return max(complete, key=lambda checkpoint: int(checkpoint.name.removeprefix("chk-")))


async def test_every_sum_is_written_once_across_replaced_brokers_and_a_restore(
    flink, stateless_stack, application_topics, tmp_path
):
    """The restored job must commit the transactions of its checkpoint, and abort later ones, on
    brokers that never saw them.
    """
    stack, topics, checkpoints = stateless_stack, application_topics, tmp_path / "checkpoints"
    await topics.create("input", "output")
    command = (
        *flink,
        stack.bootstrap,
        *SETTINGS,
        f"execution.checkpointing.dir={checkpoints.as_uri()}",
    )

    async with feed_of_numbers(topics) as feed:
        async with java_application(stack, "flink", *command) as job:
            await feed.replace_each_broker(stack, job)
        await stack.replace_brokers(*stack.brokers, kill=True)
        restore = f"execution.state-recovery.path={newest_checkpoint(checkpoints).as_uri()}"
        async with java_application(stack, "flink-restored", *command, restore) as job:
            await feed.finish(job)
            assert await topics.read("output") == running_sums(feed.sent)


async def test_a_checkpoint_from_apache_kafka_is_restored_after_a_move(
    flink, beside_kafka, tmp_path
):
    stack, move, checkpoints = (
        beside_kafka.stack,
        Move(beside_kafka.stack),
        tmp_path / "checkpoints",
    )
    settings = (*SETTINGS, f"execution.checkpointing.dir={checkpoints.as_uri()}")

    def checkpoint_number():
        return int(newest_checkpoint(checkpoints).name.removeprefix("chk-"))

    with closing(Topics(move.source)) as topics:
        await topics.create("input", "output")
        await move.create("--delay=1s")
        async with (
            feed_of_numbers(topics) as feed,
            java_application(stack, "flink", *flink, move.source, *settings) as job,
        ):
            await feed.finish(job)
            last_with_output = checkpoint_number()
            await eventually(lambda: checkpoint_number() > last_with_output)
    await move.finish()
    restore = f"execution.state-recovery.path={newest_checkpoint(checkpoints).as_uri()}"

    with closing(Topics(move.target)) as topics:
        continued = feed_of_numbers(topics)
        continued.sent = feed.sent
        async with (
            continued,
            java_application(stack, "flink-moved", *flink, move.target, *settings, restore) as job,
        ):
            await continued.finish(job)
            assert await topics.read("output") == running_sums(continued.sent)
