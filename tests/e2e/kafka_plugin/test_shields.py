"""The plugin's test of its shields, on the classes of real releases."""

import pytest
from aquifer_admin.health.kafka_faults import FAULTS
from aquifer_standalone.kafka.installation import VERSIONS, KafkaUnavailableError, install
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
    "UnifiedLog": SHIELDED,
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
