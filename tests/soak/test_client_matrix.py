"""Current and old clients in every event, and the evidence for what the matrix excuses. `-s` shows the pauses."""

from dataclasses import replace

from matrix.apache_kafka import running_apache_kafka
from matrix.cluster import COORDINATED, running_cluster
from matrix.fleet import running_fleet
from matrix.libraries import all_libraries
from matrix.report import errors, pause_table, stalls
from matrix.run import ERRORS_ON_KAFKA, assert_no_client_notices

# kafka-python's error has needed ten kills.
MAX_ROUNDS = 100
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


async def test_excused_errors_occur_on_apache_kafka(kafka_installation, tmp_path):
    """Most depend on a race, so the events are repeated until each has occurred."""
    missing = {(event, *each) for event, clients in ERRORS_ON_KAFKA.items() for each in clients}
    names = {library for _, library, _ in missing}
    libraries = [each for each in await all_libraries() if each.name in names]
    async with (
        running_apache_kafka(kafka_installation, tmp_path) as kafka,
        running_fleet(libraries, kafka.bootstrap, kafka.log_dir, topic_config={}) as fleet,
    ):
        for _ in range(MAX_ROUNDS):
            wants_kill = any(event == "kill" for event, _, _ in missing)
            for name in ("kill", "heal") if wants_kill else ("rollout",):
                await fleet.go_through(name, getattr(kafka, name))
            missing -= {
                (each.event, each.client.library, each.client.role)
                for each in fleet.outcomes
                if each.errors
            }
            if not missing:
                break
    print(pause_table(fleet.outcomes), *errors(fleet.outcomes), sep="\n")  # noqa: T201
    assert not missing
