"""Checks that `aquifer kafka forget` hides no danger.

To *forget* a broker of Apache Kafka is to stop expecting its plugin's reports. A broker that runs
with tiering off also stops reporting, and would lose tiered records as a leader.
"""

from aquifer_core.errors import PreconditionError

from aquifer_admin.apache.model import ApacheCluster
from aquifer_admin.apache.reader import read_apache
from aquifer_admin.health.differing_brokers import unsafe_brokers
from aquifer_admin.services.connection import Session


async def forgetting_warning(
    session: Session, cluster_id: str, broker_id: int | None
) -> str | None:
    """Reads a cluster, and returns the warning of `check_forgetting`; None if it is unknown."""
    apache = await read_apache(session, await session.metadata.snapshot(), logs=False)
    cluster = next((own for own in apache.clusters if own.cluster_id == cluster_id), None)
    return check_forgetting(cluster, broker_id) if cluster else None


def check_forgetting(cluster: ApacheCluster, broker_id: int | None) -> str | None:
    """Checks that a broker, or with None all brokers, can safely be forgotten.

    Returns a warning if one of them had tiered replicas, and its current settings could not be
    checked. Otherwise returns None.

    Raises:
        PreconditionError: one of the brokers runs, and would lose tiered records as a leader.
    """
    for unsafe_id, finding in unsafe_brokers(cluster).items():
        if finding.is_error and broker_id in (None, unsafe_id):
            raise PreconditionError(f"nothing was forgotten, because {finding.text}")
    live = {broker.broker_id for broker in cluster.brokers if broker.alive}
    live_without_configs = live - cluster.configs.keys()
    unchecked = []
    for broker in cluster.reports:
        report = broker.report
        is_being_forgotten = broker_id in (None, report.broker_id)
        # If Kafka was not asked, any broker may be running with unknown settings.
        may_run_unchecked = not cluster.is_asked or report.broker_id in live_without_configs
        if report.topics and is_being_forgotten and may_run_unchecked:
            unchecked.append(str(report.broker_id))
    if not unchecked:
        return None
    return (
        f"Broker {', '.join(unchecked)} had tiered replicas. A broker that runs without tiering "
        "gives up their remote records when it leads, and once it is forgotten only "
        "`aquifer status --bootstrap HOST:PORT` can tell."
    )
