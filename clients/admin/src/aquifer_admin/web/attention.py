"""The findings of `aquifer status` as the overview shows them."""

from collections.abc import Sequence

from aquifer_core.health.findings import Finding, FindingCode, errors_first

from aquifer_admin.health.processes import ServiceState, service_findings
from aquifer_admin.health.reader import Health
from aquifer_admin.services.peer import Role


def findings(services: Sequence[ServiceState], health: Health | None) -> list[Finding]:
    """Merges the findings about the cluster's `services` into those of `health`, which is older
    because an outage delays it.

    A check that failed because its service is down, or unused, is left out.
    """
    if health is None:
        return errors_first(list(service_findings(services)))
    serving = {service.role for service in services} - {
        service.role for service in services if not service.is_serving
    }
    explained = {
        (FindingCode.CHECK_FAILED.value, role.value) for role in Role if role not in serving
    }
    others = (
        finding
        for finding in health.findings
        if finding.code != FindingCode.SERVICE_DOWN
        and (finding.code, finding.subject) not in explained
    )
    reported = health.roster.findings
    unprobed = (finding for finding in reported if finding.code == FindingCode.SERVICE_DOWN)
    return errors_first([*service_findings(services), *unprobed, *others])
