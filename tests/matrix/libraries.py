"""The client libraries of the matrix. They are installed under build/ on first use."""

import asyncio
import sys
from dataclasses import dataclass, field, replace
from pathlib import Path

from aquifer_standalone.kafka.installation import VERSIONS, KafkaUnavailableError, install
from fixtures.clients.client_drivers import go_program, node_with_kafkajs, python_with_packages
from fixtures.supervised import skip_unless_ci

_DRIVERS = Path(__file__).with_name("drivers")
_JVM = ("-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
_OLD_PYTHON_CLIENTS = ("confluent-kafka==2.5.3", "aiokafka==0.12.0")


@dataclass(frozen=True, slots=True, kw_only=True)
class Library:
    """`argv` runs its driver, given a bootstrap address. `has_rack` means `client.rack` or the like.

    `roles` are those of its clients other than plain producers and consumers.
    """

    name: str
    argv: tuple
    environment: dict = field(default_factory=dict)
    has_rack: bool = True
    roles: tuple = ("processor", "admin")
    consumer_copies: int = 1
    processor_copies: int = 1


async def current_libraries():
    """Their versions are pinned in constraints.txt, go.mod and package-lock.json."""
    node, with_kafkajs = await asyncio.to_thread(node_with_kafkajs)
    go = await asyncio.to_thread(go_program, _DRIVERS / "go", "go-matrix")
    return [
        await _java("java-4", VERSIONS[0]),
        Library(name="librdkafka", argv=_python("librdkafka"), processor_copies=4),
        Library(name="aiokafka", argv=_python("aiokafka")),
        Library(name="kafka-python", argv=_python("kafka_python")),
        Library(name="kafkajs", argv=(node, _DRIVERS / "kafkajs.js"), environment=with_kafkajs),
        Library(name="franz-go", argv=(go, "franz-go")),
        Library(name="sarama", argv=(go, "sarama")),
        # Its writer has no transactions.
        Library(name="kafka-go", argv=(go, "kafka-go"), has_rack=False, roles=("admin",)),
    ]


async def all_libraries():
    """Also Java 3, and releases of librdkafka and aiokafka from 2024, which have no wheels for a current Python."""
    python, old = await asyncio.to_thread(
        python_with_packages, "3.11", "old-python-clients", *_OLD_PYTHON_CLIENTS
    )
    return [
        *await current_libraries(),
        await _java("java-3", VERSIONS[-1]),
        Library(
            name="librdkafka-2.5",
            argv=_python("librdkafka", python),
            environment=old,
            processor_copies=4,
        ),
        Library(
            name="aiokafka-0.12", argv=_python("aiokafka", python), environment=old, has_rack=False
        ),
    ]


def records_only(library):
    """Leaves out the calls in which clients have faults. librdkafka still writes in transactions, without offsets."""
    return replace(library, roles=("transactional",) if library.name == "librdkafka" else ())


def _python(library, python=sys.executable):
    return python, _DRIVERS / f"with_{library}.py"


async def _java(name, version):
    try:
        kafka = await install(version)
    except KafkaUnavailableError as error:
        skip_unless_ci("Kafka's Java clients", error)
    return Library(name=name, argv=kafka.argv(str(_DRIVERS / "Driver.java"), jvm=_JVM))
