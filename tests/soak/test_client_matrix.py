"""Current and old clients in every event, and the evidence for what the matrix excuses. `-s` shows the pauses."""

from dataclasses import replace

import pytest
from matrix.apache_kafka import running_apache_kafka
from matrix.cluster import COORDINATED, running_cluster
from matrix.fleet import running_fleet
from matrix.libraries import all_libraries, current_libraries
from matrix.report import errors, pause_table, stalls
from matrix.run import ERRORS_ON_KAFKA, assert_no_client_notices

MAX_ROUNDS = 8
CONSUMER_COPIES = 6
BOOTSTRAP_ONCE_BY_DEFAULT = {"java-3", "aiokafka", "aiokafka-0.12", "kafka-python"}


async def test_no_client_notices_that_brokers_come_and_go(tmp_path):
    await assert_no_client_notices(await all_libraries(), tmp_path)


async def test_clients_that_rebootstrap_survive_the_loss_of_all_addresses(tmp_path):
    libraries = {each.name: each for each in await all_libraries()}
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
    names = {library for library, _ in missing}
    libraries = [
        replace(each, consumer_copies=CONSUMER_COPIES if (each.name, "consumer") in missing else 1)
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
