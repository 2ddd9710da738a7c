"""One pass of the matrix, and its verdict."""

from matrix.cluster import COORDINATED, running_cluster
from matrix.fleet import running_fleet
from matrix.report import errors, pause_table, stalls

# Producers stay with a broker that still serves them, so each fault follows a stop that has spread
# them again. Some clients report a kill late, so kills come last.
EVENTS = {
    "scale_out": "rollout",
    "scale_in": "rollout",
    "cut_off": "kill",
    "heal": "kill",
    "rollout": "rollout",
    "coordinator_failover": "rollout",
    "replace": "rollout",
    "crash": "kill",
    "kill": "kill",
}
"""In order, each with the event of `ApacheKafka` whose errors it may cause."""

ERRORS_ON_KAFKA = {
    "rollout": {("kafka-go", "producer"), ("kafka-go", "consumer")},
    "kill": {
        ("kafka-python", "consumer"),
        ("sarama", "producer"),
        ("sarama", "consumer"),
        ("kafka-go", "producer"),
        ("kafka-go", "consumer"),
    },
}
"""The clients that report errors on Apache Kafka too. tests/soak/test_client_matrix.py shows that they do."""

ERRORS_OF_OUR_OWN = {"kill": {("kafkajs", "producer")}}
"""The clients whose errors did not occur on Apache Kafka. docs/reference/clients.md says so."""


async def assert_no_client_notices(libraries, data_dir, events=EVENTS):
    """No acknowledged record is lost, no client stalls, and none reports an error that is not excused."""
    async with (
        running_cluster(data_dir) as cluster,
        running_fleet(
            libraries, cluster.bootstrap, cluster.log_dir, topic_config=COORDINATED
        ) as fleet,
    ):
        for name in events:
            if stalls(fleet.outcomes):
                break
            await fleet.go_through(name, getattr(cluster, name))
        print(pause_table(fleet.outcomes))  # noqa: T201
        lost = await fleet.lost_records(cluster.bootstrap)
    unexcused = [o for o in fleet.outcomes if o.event in EVENTS and not _is_excused(o)]
    complaints = [*stalls(fleet.outcomes), *errors(unexcused), *(f"lost {each}" for each in lost)]
    assert not complaints, "\n".join(complaints)


def _is_excused(outcome):
    counterpart = EVENTS[outcome.event]
    excused = ERRORS_ON_KAFKA[counterpart].union(ERRORS_OF_OUR_OWN.get(counterpart, ()))
    return (outcome.client.library, outcome.client.role) in excused
