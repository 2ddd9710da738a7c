"""Current and old clients in every event, and the evidence for what the matrix excuses. `-s` shows the pauses."""

import asyncio
import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from matrix.apache_kafka import running_apache_kafka
from matrix.cluster import COORDINATED, running_cluster
from matrix.fleet import DEADLINE_S, all_values, running_fleet
from matrix.libraries import all_libraries, current_libraries, records_only
from matrix.report import errors, faults, pause_table, stalls
from matrix.run import ERRORS_ON_KAFKA, assert_no_client_notices, known_as

MAX_ROUNDS = 8
CONSUMER_COPIES = 6
PROCESSOR_COPIES = {"sarama": 6}
WARM_UP_S = 8
BOOTSTRAP_ONCE_BY_DEFAULT = {"java-3", "aiokafka", "aiokafka-0.12", "kafka-python"}


async def test_no_client_notices_that_brokers_come_and_go(tmp_path):
    await assert_no_client_notices(await all_libraries(), tmp_path)


async def test_clients_that_rebootstrap_survive_the_loss_of_all_addresses(tmp_path):
    libraries = {each.name: records_only(each) for each in await all_libraries()}
    java_3 = replace(libraries["java-3"], environment={"RECOVERY_STRATEGY": "rebootstrap"})
    chosen = [each for name, each in libraries.items() if name not in BOOTSTRAP_ONCE_BY_DEFAULT]
    async with (
        running_cluster(tmp_path) as cluster,
        running_fleet(
            [java_3, *chosen], cluster.bootstrap, cluster.log_dir, topic_config=COORDINATED
        ) as fleet,
    ):
        await fleet.go_through("lose_all", cluster.lose_all)
        assert not await fleet.lost_records(cluster.bootstrap)
    assert not stalls(fleet.outcomes)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("event", ERRORS_ON_KAFKA)
async def test_excused_errors_occur_on_apache_kafka(kafka_installation, tmp_path, event):
    """Most depend on a race. An event takes a minute, so many consumers race in each of a few rounds."""
    missing = set(ERRORS_ON_KAFKA[event])
    names = {library.removesuffix("-transactions") for library, _ in missing}
    libraries = [
        replace(
            each,
            consumer_copies=CONSUMER_COPIES if (each.name, "consumer") in missing else 1,
            processor_copies=max(each.processor_copies, PROCESSOR_COPIES.get(each.name, 1)),
            roles=("processor",) if (f"{each.name}-transactions", "processor") in missing else (),
        )
        for each in await current_libraries()
        if each.name in names
    ]
    async with (
        running_apache_kafka(kafka_installation, tmp_path) as kafka,
        running_fleet(libraries, kafka.bootstrap, kafka.log_dir, topic_config={}) as fleet,
    ):
        for number in range(MAX_ROUNDS):
            if number and event == "kill":
                await fleet.go_through("heal", kafka.heal)
            await fleet.go_through(event, getattr(kafka, event))
            missing -= {
                (each.client.library, each.client.role)
                for each in fleet.outcomes
                if each.event == event and each.errors
            }
            if not missing:
                break
    print(pause_table(fleet.outcomes), *errors(fleet.outcomes), sep="\n")  # noqa: T201
    assert not missing, f"{MAX_ROUNDS} rounds on Apache Kafka did not confirm these excuses"


@pytest.mark.wide
@pytest.mark.timeout(1800)
async def test_an_orderly_stop_of_apache_kafka_causes_the_faults(kafka_installation, tmp_path):
    """The other entries of `FAULTS_ON_KAFKA` need a kill or a rarer race."""
    missing = {
        ("librdkafka-transactions", "hang", "send_offsets_to_transaction"),
        ("librdkafka-admin", "crash", "SIGSEGV in list_consumer_group_offsets"),
        ("kafka-python-admin", "stuck", "list_group_offsets"),
    }
    libraries = [e for e in await current_libraries() if e.name in ("librdkafka", "kafka-python")]
    async with (
        running_apache_kafka(kafka_installation, tmp_path) as kafka,
        running_fleet(libraries, kafka.bootstrap, kafka.log_dir, topic_config={}) as fleet,
    ):

        async def stop_under_load():
            """librdkafka forgets a coordinator that it has not used for a while."""
            await asyncio.sleep(WARM_UP_S)
            await kafka.scale_in()

        for number in range(MAX_ROUNDS):
            if number:
                await fleet.go_through("heal", kafka.heal)
            await fleet.go_through("scale_in", stop_under_load)
            print(*faults(fleet.outcomes), sep="\n", flush=True)  # noqa: T201
            for each in fleet.outcomes:
                missing.difference_update(*(known_as(each.client, fault) for fault in each.faults))
            if not missing:
                break
        assert not await fleet.wrong_offsets(kafka.bootstrap)
    assert not stalls(fleet.outcomes)
    assert not missing, f"{MAX_ROUNDS} rounds on Apache Kafka did not confirm these excuses"


@pytest.mark.wide
@pytest.mark.timeout(1800)
async def test_a_kill_of_apache_kafka_hangs_transactions_of_kafka_python(
    kafka_installation, tmp_path
):
    [library] = [each for each in await current_libraries() if each.name == "kafka-python"]
    libraries = [replace(library, roles=("processor",), processor_copies=6)]
    async with (
        running_apache_kafka(kafka_installation, tmp_path) as kafka,
        running_fleet(libraries, kafka.bootstrap, kafka.log_dir, topic_config={}) as fleet,
    ):
        for _ in range(MAX_ROUNDS):
            await fleet.go_through("kill", kafka.kill)
            if found := {f.text for each in fleet.outcomes for f in each.faults}:
                break
            await fleet.go_through("heal", kafka.heal)
    assert found
    assert found <= {"send does not return", "send_offsets_to_transaction does not return"}


@pytest.mark.wide
async def test_kafkajs_drops_part_of_a_send_on_apache_kafka(kafka_installation, tmp_path):
    """Its retry skips each broker that has answered, also one that now leads the partition that failed."""
    [kafkajs] = [each for each in await current_libraries() if each.name == "kafkajs"]
    node, driver = kafkajs.argv
    async with running_apache_kafka(kafka_installation, tmp_path) as kafka:
        admin = AdminClient({"bootstrap.servers": kafka.bootstrap, "log_level": 0})
        topic = NewTopic("batches", 4, replica_assignment=[[2, 3, 1], *[[3, 1, 2]] * 3])
        await asyncio.wrap_future(admin.create_topics([topic])["batches"])
        process = await asyncio.create_subprocess_exec(
            *(node, Path(driver).with_name("kafkajs_batches.js"), kafka.bootstrap, "batches"),
            env=os.environ | kafkajs.environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

        async def send(line):
            process.stdin.write(line)
            assert await asyncio.wait_for(process.stdout.readline(), DEADLINE_S) == line

        try:
            await send(b"before\n")
            await kafka.scale_in()
            await send(b"after\n")
        finally:
            if process.returncode is None:
                process.kill()
            await process.communicate(b"")
        found = await asyncio.to_thread(all_values, kafka.bootstrap, ["batches"])
    assert found == {"before.0", "before.1", "after.1"}
