"""The plugin's test of its shields, on the classes of real releases."""

import pytest
from aquifer_admin.health.kafka_faults import FAULTS
from aquifer_standalone.kafka.installation import VERSIONS, KafkaUnavailableError, install
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.deployment.main_job import succeed
from fixtures.supervised import skip_unless_ci

pytestmark = pytest.mark.wide

# Prints the problems once for each argument, which is the end of a class name to hide.
PROGRAM = """
public class Try {
    public static void main(String[] hidden) {
        for (String end : hidden) {
            ClassLoader kafka = new ClassLoader(ClassLoader.getSystemClassLoader()) {
                @Override
                protected Class<?> loadClass(String name, boolean resolve) throws ClassNotFoundException {
                    if (name.endsWith(end)) {
                        throw new ClassNotFoundException(name);
                    }
                    return super.loadClass(name, resolve);
                }
            };
            new io.aquifer.kafka.broker.Shields(kafka).problems()
                    .forEach((fault, problem) -> System.out.println(end + " " + fault + " " + problem));
        }
    }
}
"""
SHIELDED = {fault.key for fault in FAULTS if fault.is_shielded}
BROKEN_WITHOUT = {
    "Nothing": set(),
    "TierStateMachine": {"discarded-producer-snapshot"},
    "RLMExpirationTask": {"KAFKA-20732", "outdated-copied-offset"},
    "ReplicaManager": {"tiering-enabled-again"},
    "UnifiedLog": SHIELDED - {"KAFKA-16780"},
}


@pytest.mark.parametrize("version", VERSIONS)
async def test_every_shield_works_and_names_a_class_that_is_gone(version, kafka_plugin, tmp_path):
    try:
        kafka = await install(version)
    except KafkaUnavailableError as error:
        skip_unless_ci(f"Apache Kafka {version}", error)
    (tmp_path / "Try.java").write_text(PROGRAM)

    program = (kafka.java, "-cp", f"{kafka.jars}/*:{kafka_plugin}", str(tmp_path / "Try.java"))
    lines = (await succeed((*program, *BROKEN_WITHOUT))).splitlines()

    for hidden, broken in BROKEN_WITHOUT.items():
        problems = dict(line.split(" ", 2)[1:] for line in lines if line.startswith(f"{hidden} "))
        assert problems.keys() == SHIELDED
        assert {fault: hidden in text for fault, text in problems.items() if text} == dict.fromkeys(
            broken, True
        ), problems


# Starts only the storage manager, as beside Kafka's own metadata manager.
STORAGE_ONLY = """
public class Try {
    public static void main(String[] endpoint) throws Exception {
        try (var manager = new io.aquifer.kafka.GrpcRemoteStorageManager()) {
            manager.configure(java.util.Map.of("broker.id", "1", "aquifer.storage.endpoints", endpoint[0]));
            var bean = new javax.management.ObjectName("io.aquifer.kafka:type=GrpcRemoteStorageManager,broker=1");
            var server = java.lang.management.ManagementFactory.getPlatformMBeanServer();
            System.out.println("broken " + server.getAttribute(bean, "ShieldsBroken"));
        }
    }
}
"""


async def test_the_storage_manager_tests_the_shields_by_itself(
    kafka_installation, kafka_plugin, tmp_path
):
    (tmp_path / "Try.java").write_text(STORAGE_ONLY)
    jars = list(kafka_installation.jars.iterdir())
    without_broker = [jar for jar in jars if not jar.name.startswith("kafka_2.13")]
    for present, broken in ((jars, 0), (without_broker, len(SHIELDED) - 1)):
        class_path = ":".join(map(str, (*present, kafka_plugin)))
        program = (kafka_installation.java, "-cp", class_path, str(tmp_path / "Try.java"))
        assert f"broken {broken}" in (await succeed((*program, CLOSED_ADDRESS))).splitlines()
