"""One pass of the matrix, and its verdict."""

from dataclasses import replace

from matrix.cluster import COORDINATED, running_cluster
from matrix.fleet import running_fleet
from matrix.report import errors, faults, pause_table, stalls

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
    "rollout": {
        ("kafkajs-transactions", "processor"),
        ("kafka-go", "producer"),
        ("kafka-go", "consumer"),
    },
    "kill": {
        ("librdkafka-transactions", "processor"),
        ("kafka-python-transactions", "processor"),
        ("kafkajs-transactions", "processor"),
        ("kafka-python", "consumer"),
        ("sarama", "producer"),
        ("sarama", "consumer"),
        ("sarama-transactions", "processor"),
        ("sarama-transactions", "consumer"),
        ("kafka-go", "producer"),
        ("kafka-go", "consumer"),
    },
}
"""The clients that report errors on Apache Kafka too. tests/soak/test_client_matrix.py shows that they do."""

ERRORS_OF_OUR_OWN = {
    "rollout": {("aiokafka-0.12-transactions", "processor")},
    "kill": {("aiokafka-0.12-transactions", "processor"), ("kafkajs", "producer")},
}
"""The clients whose errors did not occur on Apache Kafka. docs/reference/clients.md says so."""

FAULTS_ON_KAFKA = {
    ("librdkafka-transactions", "hang", "send_offsets_to_transaction"),
    ("librdkafka-admin", "crash", "SIGSEGV in list_consumer_group_offsets"),
    ("librdkafka-admin", "crash", "SIGABRT"),
    ("librdkafka-admin", "stuck", "list_consumer_group_offsets"),
    ("librdkafka-admin", "stuck", "describe_cluster"),
    ("librdkafka-2.5-admin", "crash", "SIGSEGV in list_consumer_group_offsets"),
    ("librdkafka-2.5-admin", "crash", "SIGABRT"),
    ("kafka-python-transactions", "hang", "send"),
    ("kafka-python-admin", "stuck", "list_group_offsets"),
    ("franz-go-admin", "stuck", "FetchOffsets"),
    ("sarama-admin", "stuck", "ListConsumerGroupOffsets"),
}
"""The library, kind and start of the text of each fault that the manual names.

Apache Kafka causes each too, except that librdkafka was seen stuck there only in `describe_cluster`.
"""


async def assert_no_client_notices(libraries, data_dir, events=EVENTS):
    """No acknowledged record is lost, no offset is wrong, no client stalls, and each error and fault is excused."""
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
        wrong = await fleet.wrong_offsets(cluster.bootstrap)
    print(*faults(fleet.outcomes), sep="\n")  # noqa: T201
    found = [*complaints(fleet.outcomes), *(f"lost {each}" for each in lost), *wrong]
    assert not found, "\n".join(found)


def complaints(outcomes):
    """A stall has no excuse: after a known fault, the client that replaces the faulty one must succeed."""
    unexcused = [each for each in outcomes if each.event in EVENTS and not _is_excused(each)]
    return [*stalls(outcomes), *unknown_faults(outcomes), *errors(unexcused)]


def unknown_faults(outcomes):
    return faults(
        replace(each, faults=[f for f in each.faults if not known_as(each.client, f)])
        for each in outcomes
    )


def known_as(client, fault):
    """The entries of `FAULTS_ON_KAFKA` that describe it."""
    return {
        (library, kind, start)
        for library, kind, start in FAULTS_ON_KAFKA
        if (library, kind) == (client.library, fault.kind) and fault.text.startswith(start)
    }


def _is_excused(outcome):
    """Most administration clients leave it to the application to repeat a call."""
    if outcome.client.role == "admin":
        return True
    counterpart = EVENTS[outcome.event]
    excused = ERRORS_ON_KAFKA[counterpart].union(ERRORS_OF_OUR_OWN.get(counterpart, ()))
    return (outcome.client.library, outcome.client.role) in excused
