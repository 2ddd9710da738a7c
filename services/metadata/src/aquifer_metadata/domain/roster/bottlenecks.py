"""Names the stage that limits the cluster, from the load that each process reports.

A stage is a service, the object store or PostgreSQL. A `Replica` is a running instance of a
service, and its `load.busy` is the share of the time in which it had work.

A process's waits grow with its own load and with that of every stage behind it. So a wait counts
against the last stage only if the process and the stages between them are not busy.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.health.roster import Load, Replica
from aquifer_core.text.amounts import as_duration

from aquifer_metadata.domain.roster.attendance import SILENT_MS
from aquifer_metadata.domain.roster.findings import first_names

_BUSY: Final = 0.9
_STRAINED: Final = 0.6
"""A service that is this busy explains the long waits of its callers."""
_SLOW_WAIT_S: Final = 1.0
_SLOW_COMMIT_S: Final = 0.05
_QUEUED_WRITE_S: Final = 0.1
_REMEDIES: Final = {
    "broker": "add brokers, or let clients send fewer and larger requests",
    "coordinator": "add a coordinator and partitions, or let producers send larger batches",
    "storage": "add a replica of the storage service",
    "metadata": "add a replica of the metadata service",
}


def bottleneck_findings(replicas: Sequence[Replica]) -> Iterator[Finding]:
    """Yields one finding for each stage that is saturated or slow."""
    running = [each for each in replicas if not each.is_gone and each.reported_ago_ms < SILENT_MS]
    not_busy = [each for each in running if each.load.busy < _BUSY]
    # Each of these is a sentence that describes the slow waits, or empty if there are none.
    slow_uploads = _waits(not_busy, lambda load: load.store_wait_s, _SLOW_WAIT_S, "a WAL upload")
    slow_writes = _waits(
        not_busy, lambda load: load.metadata_wait_s, _SLOW_WAIT_S, "a write of a client"
    )
    slow_commits = _waits(not_busy, lambda load: load.database_wait_s, _SLOW_COMMIT_S, "a commit")
    # Service -> the load from which it is a bottleneck. A lower load suffices if its callers wait.
    busy_thresholds = dict.fromkeys(_REMEDIES, _BUSY)
    if slow_uploads:
        busy_thresholds["storage"] = _STRAINED
    if slow_writes and not slow_commits:
        busy_thresholds["metadata"] = _STRAINED
    # A busy metadata service is no bottleneck while writes do not queue. Small batches fill its core
    # long before writes queue, and the service absorbs more load by making the batches larger.
    longest_write_wait_s = max((each.load.metadata_wait_s for each in running), default=0)
    if 0 < longest_write_wait_s < _QUEUED_WRITE_S:
        del busy_thresholds["metadata"]
    saturated_by_service: dict[str, list[Replica]] = {}
    for service, threshold in busy_thresholds.items():
        busy = [each for each in running if each.service == service and each.load.busy >= threshold]
        if busy:
            saturated_by_service[service] = busy
    for service, saturated in saturated_by_service.items():
        names = first_names([each.name for each in saturated])
        share = min(each.load.busy for each in saturated)
        cause = (
            f"the bottleneck is the CPU of {names}, which had work for {share:.0%} of the last 15 s"
        )
        yield FindingCode.BOTTLENECK.found(service, cause, _REMEDIES[service])
    # Waits that no saturated service explains are blamed on the stage behind that service.
    if slow_uploads and "storage" not in saturated_by_service:
        yield FindingCode.BOTTLENECK.found(
            "object store",
            f"the bottleneck is the object store, or the link to it: {slow_uploads}",
            "check the store's limits and the link's bandwidth; `aquifer store check` shows the time of a PUT",
        )
    if slow_commits or (slow_writes and "metadata" not in saturated_by_service):
        yield FindingCode.BOTTLENECK.found(
            "database",
            f"the bottleneck is PostgreSQL, or the link to it: {slow_commits or slow_writes}",
            "check its CPU, disk, locks and standbys, and its distance from the metadata service",
        )


def _waits(
    replicas: Sequence[Replica], wait_s: Callable[[Load], float], slow_s: float, what: str
) -> str:
    """Returns a sentence on the replicas whose `wait_s` is at least `slow_s`; empty if none is.

    `what` names the operation that they wait for.
    """
    slow = {each.name: wait_s(each.load) for each in replicas if wait_s(each.load) >= slow_s}
    if not slow:
        return ""
    longest = as_duration(round(1000 * max(slow.values())))
    return f"{what} usually takes {longest} at {first_names(list(slow))}"
