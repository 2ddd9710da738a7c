"""Apache Flink with its exactly-once Kafka sink, on stateless brokers."""

import pytest
from fixtures.applications.processes import JVM, compiled, installed, java_application
from fixtures.applications.traffic import feed_of_numbers, running_sums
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
    """The restored job must commit the transactions of its checkpoint, and abort later ones, on brokers that never saw them."""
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
