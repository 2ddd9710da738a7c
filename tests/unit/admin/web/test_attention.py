"""The overview shows the findings of `aquifer status`, and an outage only once."""

from aquifer_admin.health.processes import ServiceState, State, without_nodes
from aquifer_admin.health.reader import Health
from aquifer_admin.services.peer import Role
from aquifer_admin.web.attention import findings
from aquifer_core.health.findings import FindingCode

FAILED = FindingCode.CHECK_FAILED.found("manager", "partitions: unreachable", "")
CLOCK = FindingCode.CLOCK_WRONG.found("broker 1", "it is off", "synchronize the clocks")
HEALTH = Health(services=[], findings=[FAILED, CLOCK])


def test_an_outage_replaces_the_checks_that_it_fails():
    outage, clock = findings(
        [ServiceState(role=Role.MANAGER, address="m:1", state=State.UNREACHABLE)], HEALTH
    )

    assert (outage.code, outage.subject, clock) == ("service_down", "manager at m:1", CLOCK)


def test_a_failed_check_stays_unless_its_service_is_unused():
    assert findings(
        [ServiceState(role=Role.MANAGER, address="m:1", state=State.SERVING)], HEALTH
    ) == [
        FAILED,
        CLOCK,
    ]
    assert findings([], HEALTH) == [CLOCK]


def test_an_outage_beside_apache_kafka_names_nothing_of_the_broker_nodes():
    down = [ServiceState(role=role, address="a:1", state=State.UNREACHABLE) for role in Role]

    assert "diskless" in " ".join(finding.text for finding in findings(down, None))
    texts = " ".join(finding.text for finding in findings(without_nodes(down), None))
    assert "Apache Kafka tiers" in texts
    assert not [word for word in ("diskless", "coordinated", "manager") if word in texts]
