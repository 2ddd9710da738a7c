"""The findings of `aquifer status` as the overview shows them."""

from collections.abc import Sequence

from aquifer_core.health.findings import Finding, FindingCode, errors_first

from aquifer_admin.health.processes import ServiceState, service_findings
from aquifer_admin.health.reader import Health
from aquifer_admin.services.peer import Role


def findings(services: Sequence[ServiceState], health: Health | None) -> list[Finding]:
    """Returns the overview's findings, errors first.

    `services` has the latest probes of the services. `health` has the findings of a full health
    check, and is older, because an outage delays that check. So `services` decides which services
    are down, together with the roster, and the other `SERVICE_DOWN` findings of `health` are
    dropped. A check that failed because its service is down or unused is dropped too.
    """
    if health is None:
        return errors_first(list(service_findings(services)))
    probed_roles = {service.role for service in services}
    failing_roles = {service.role for service in services if not service.is_serving}
    fully_serving_roles = probed_roles - failing_roles
    expected_failures = {
        (FindingCode.CHECK_FAILED.value, role.value)
        for role in Role
        if role not in fully_serving_roles
    }
    other_findings = (
        finding
        for finding in health.findings
        if finding.code != FindingCode.SERVICE_DOWN
        and (finding.code, finding.subject) not in expected_failures
    )
    roster_findings = health.roster.findings
    down_in_roster = (
        finding for finding in roster_findings if finding.code == FindingCode.SERVICE_DOWN
    )
    return errors_first([*service_findings(services), *down_in_roster, *other_findings])
