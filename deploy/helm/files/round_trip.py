"""Creates a topic, writes a record, reads it and deletes the topic. Arguments: BOOTSTRAP [USERS_FILE CA_FILE]."""

import sys
import uuid
from pathlib import Path
from typing import Any

from aquifer_core.formats.log_dir.properties import parse_properties
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

_WAIT_S = 60


def _settings(bootstrap: str, users_file: str = "", ca_file: str = "") -> dict[str, Any]:
    if not users_file:
        return {"bootstrap.servers": bootstrap}
    users = parse_properties(Path(users_file).read_bytes(), users_file)
    if "admin" not in users:
        sys.exit("The test logs in as admin; add that user to users.properties.")
    return {
        "bootstrap.servers": bootstrap,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": ca_file,
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "admin",
        "sasl.password": users["admin"],
    }


def _write(settings: dict[str, Any], topic: str) -> None:
    outcomes: list[KafkaError | None] = []
    producer = Producer(settings | {"acks": "all", "delivery.timeout.ms": _WAIT_S * 1000})
    producer.produce(topic, topic.encode(), on_delivery=lambda error, _: outcomes.append(error))
    producer.flush(_WAIT_S + 5)
    if outcomes != [None]:
        sys.exit(f"The record was not written: {outcomes}. See `aquifer status`.")


def _read(settings: dict[str, Any], topic: str) -> None:
    # Closing interrupts its login at the group's coordinator, which it would log as an error.
    quiet = {"group.id": topic, "enable.auto.commit": False, "log_level": 0}
    consumer = Consumer(settings | quiet)
    consumer.assign([TopicPartition(topic, 0, 0)])
    record = consumer.poll(_WAIT_S)
    consumer.close()
    if record is None or record.value() != topic.encode():
        sys.exit(f"The record was not read: {record and record.error()}. See `aquifer status`.")


def main(arguments: list[str]) -> None:
    """Exits with the reason if a step fails."""
    settings, topic = _settings(*arguments), f"aquifer-helm-test-{uuid.uuid4().hex}"
    admin = AdminClient(settings)
    admin.create_topics([NewTopic(topic, 1)], request_timeout=_WAIT_S)[topic].result()
    try:
        _write(settings, topic)
        _read(settings, topic)
    finally:
        admin.delete_topics([topic], request_timeout=_WAIT_S)[topic].result()
    sys.stdout.write(f"A record was written to {arguments[0]} and read back.\n")


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (KafkaException, OSError) as error:
        sys.exit(f"The test failed: {error}")
