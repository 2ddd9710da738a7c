"""The known faults of Apache Kafka's tiered storage, and the brokers that are exposed to them.

A *shield* is a workaround in Aquifer's Kafka plugin that prevents a fault. Most shields are part of
the plugin's metadata manager (its RLMM). A broker's exact release may be unknown, so a `Release` is
the range of versions that the broker may be running.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from aquifer_core.health.findings import Finding, FindingCode, Severity

from aquifer_admin.apache.managers import has_other_metadata_manager, is_tiering_on
from aquifer_admin.apache.model import ApacheCluster, ApacheTopic
from aquifer_admin.apache.releases import NEWEST, Release, Version, release_of, version_text
from aquifer_admin.output.values import counted

_OLDEST: Final[Version] = ()
_AGE_OF_UNIX_TIME_MS: Final = 1_700_000_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A fault of Apache Kafka.

    Attributes:
        key: The id of Kafka's issue, or a name if no issue is known.
        releases: The affected releases, as ranges that exclude their end.
        condition: Describes in words the topics for which `applies` is true.
        remedy: What helps if the broker has no shield.
        is_shielded: Aquifer's plugin prevents the fault, normally in its metadata manager.
        is_shielded_by_storage: The shield is in the plugin's storage manager instead, so it works
            with any metadata manager.
        is_urgent: The fault loses records in ordinary operation.
    """

    key: str
    releases: Sequence[tuple[Version, Version]] = ((_OLDEST, NEWEST),)
    condition: str
    applies: Callable[[ApacheTopic], bool]
    danger: str
    remedy: str
    is_shielded: bool = False
    is_shielded_by_storage: bool = False
    is_urgent: bool = False

    @property
    def releases_text(self) -> str:
        """The affected releases in words."""
        return ", ".join(_range_text(*bounds) for bounds in self.releases)

    def may_affect(self, release: Release) -> bool:
        """Whether any release that the broker may run has the fault."""
        return any(start <= release.last and release.first < end for start, end in self.releases)

    def affects(self, release: Release) -> bool:
        """Whether every release that the broker may run has the fault."""
        return any(
            start <= release.first and (release.last < end or end == NEWEST)
            for start, end in self.releases
        )


def _tiered_with(key: str, test: Callable[..., bool]) -> Callable[[ApacheTopic], bool]:
    """Returns a predicate that accepts tiered topics whose value of the setting `key` passes `test`."""
    return lambda topic: topic.is_tiered and bool(topic.settings and test(topic.settings[key]))


def _was_tiered(topic: ApacheTopic) -> bool:
    settings = topic.settings
    return not topic.is_tiered and bool(settings and settings["remote.log.delete.on.disable"])


_HAS_SIZE_LIMIT: Final = _tiered_with("retention.bytes", lambda size_bytes: size_bytes >= 0)

FAULTS: Final = (
    Fault(
        key="KAFKA-20732",
        releases=[(_OLDEST, (4, 3, 2))],
        condition="tiered topics with a `retention.bytes` limit",
        applies=_HAS_SIZE_LIMIT,
        danger=(
            "after a restart or a reassignment, a new leader can count its local log twice, and "
            "delete records within retention.bytes"
        ),
        remedy="upgrade Kafka to 4.3.2 or later; until then, raise retention.bytes by the partition's local size",
        is_shielded=True,
        is_urgent=True,
    ),
    Fault(
        key="outdated-copied-offset",
        releases=[((4, 3, 2), NEWEST)],
        condition="tiered topics with a `retention.bytes` limit",
        applies=_HAS_SIZE_LIMIT,
        danger=(
            "a new leader can count the most recently tiered segments twice, and so delete old "
            "records of the same total size that retention.bytes should keep"
        ),
        remedy="raise retention.bytes by the bytes that are tiered during one remote.log.manager.task.interval.ms",
        is_shielded=True,
    ),
    Fault(
        key="tiering-enabled-again",
        condition="topics whose tiering was turned off with `remote.log.delete.on.disable=true`",
        applies=_was_tiered,
        danger="if tiering is enabled again, local retention can delete segments before they are copied again",
        remedy="keep local.retention.ms and local.retention.bytes at -2 until copying has caught up",
        is_shielded=True,
    ),
    Fault(
        key="discarded-producer-snapshot",
        condition="all tiered topics",
        applies=lambda topic: topic.is_tiered,
        danger=(
            "a new or rebuilt replica, whose local log starts where the tiered segments end, "
            "forgets open transactions; if it becomes the leader, consumers can get aborted records"
        ),
        remedy="add or rebuild replicas only while no transaction is open",
        is_shielded=True,
        is_shielded_by_storage=True,
    ),
    Fault(
        key="KAFKA-16780",
        releases=[(_OLDEST, (4, 0, 0))],
        condition="all tiered topics",
        applies=lambda topic: topic.is_tiered,
        danger=(
            "when a consumer reads a remote segment with read_committed (librdkafka's default), "
            "it must wait until the broker has loaded the indexes of all later remote segments"
        ),
        remedy=(
            "set isolation.level=read_uncommitted if no producer of the topic uses transactions. "
            "Upgrading to Kafka 4.0 helps only for segments that are tiered after the upgrade"
        ),
        is_shielded=True,
    ),
    Fault(
        key="unclean-election",
        condition="tiered topics with `unclean.leader.election.enable=true`",
        applies=_tiered_with("unclean.leader.election.enable", bool),
        danger="consumers can still read records from a remote segment after an unclean election has discarded them",
        remedy="set unclean.leader.election.enable=false",
    ),
    Fault(
        key="KAFKA-17801",
        releases=[(_OLDEST, (3, 9, 1))],
        condition="all tiered topics",
        applies=lambda topic: topic.is_tiered,
        danger=(
            "the response to a remote read can have an incomplete list of aborted transactions, "
            "so read_committed consumers can get aborted records"
        ),
        remedy="upgrade Kafka to 3.9.1 or later",
    ),
    Fault(
        key="KAFKA-15931",
        releases=[(_OLDEST, (3, 9, 1)), ((4, 0, 0), (4, 0, 1))],
        condition="all tiered topics",
        applies=lambda topic: topic.is_tiered,
        danger=(
            "a slow remote read can close a cached transaction index, and read_committed "
            "consumers then fail until the broker restarts"
        ),
        remedy="upgrade Kafka to 3.9.1, or to 4.0.1 or later",
    ),
    Fault(
        key="KAFKA-17995",
        releases=[(_OLDEST, (3, 9, 1))],
        condition="tiered topics whose `retention.ms` is longer than the time since 1970",
        applies=_tiered_with("retention.ms", lambda age_ms: age_ms > _AGE_OF_UNIX_TIME_MS),
        danger="no remote segment is deleted, not even by retention.bytes or DeleteRecords",
        remedy="set retention.ms=-1, or upgrade Kafka to 3.9.1 or later",
    ),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Setup:
    """A broker's release, and which shields it lacks.

    Attributes:
        has_other_manager: The broker does not use Aquifer's metadata manager, and so lacks most
            shields.
        broken: The shields that failed the plugin's self-test, each as the fault's key and a
            description of the problem.
    """

    release: Release
    has_other_manager: bool = False
    broken: frozenset[tuple[str, str]] = frozenset()

    def is_exposed_to(self, fault: Fault) -> bool:
        """Whether the broker is known to lack the fault's shield."""
        if fault.key in dict(self.broken) or not fault.is_shielded:
            return True
        return self.has_other_manager and not fault.is_shielded_by_storage

    def remedy(self, fault: Fault) -> str:
        """Says how to get the fault's shield, and what else helps."""
        if problem := dict(self.broken).get(fault.key):
            broken = f"the plugin's shield does not work in this Kafka ({problem})"
            return f"{broken}, so install a jar that supports it; or {fault.remedy}"
        if fault.is_shielded:
            return f"use Aquifer's metadata manager, which prevents it; or {fault.remedy}"
        return fault.remedy


def fault_findings(cluster: ApacheCluster, *, with_doubtful: bool = False) -> Iterator[Finding]:
    """Yields a finding for each fault to which brokers are exposed.

    A broker counts only if it hosts a replica of a topic to which the fault applies. Brokers with
    the same release and shields share one finding. If it is uncertain whether a broker's release
    has a fault, the fault is reported only if it is urgent or `with_doubtful` is true.
    """
    setups = _setups(cluster)
    for fault in FAULTS:
        reports_doubtful = with_doubtful or fault.is_urgent
        exposed: dict[int, _Setup] = {}
        for broker_id, setup in setups.items():
            if setup.is_exposed_to(fault) and fault.may_affect(setup.release):
                is_certain = fault.affects(setup.release)
                if is_certain or reports_doubtful:
                    exposed[broker_id] = setup
        if not exposed:
            continue
        # Group the exposed brokers, and the endangered topics on them, by the brokers' setup.
        brokers: defaultdict[_Setup, set[int]] = defaultdict(set)
        topics: defaultdict[_Setup, set[str]] = defaultdict(set)
        for topic in filter(fault.applies, cluster.topics):
            for broker_id in topic.replicas & exposed.keys():
                brokers[exposed[broker_id]].add(broker_id)
                topics[exposed[broker_id]].add(topic.name)
        for setup, broker_ids in brokers.items():
            yield _finding(fault, setup, cluster.cluster_id, sorted(broker_ids), topics[setup])


def releases_of(cluster: ApacheCluster) -> dict[int, str]:
    """Returns the release of each running broker that tiers, in words."""
    return {broker_id: setup.release.text for broker_id, setup in _setups(cluster).items()}


def _setups(cluster: ApacheCluster) -> dict[int, _Setup]:
    """Returns the release and shields of each running broker by id, unless its tiering is known to be off."""
    reports = {broker.report.broker_id: broker.report for broker in cluster.reports}
    setups = {}
    for broker_id in (broker.broker_id for broker in cluster.brokers if broker.alive):
        configs, report = cluster.configs.get(broker_id), reports.get(broker_id)
        if configs is not None and not is_tiering_on(configs):
            continue
        level = cluster.metadata_levels.get(broker_id)
        if configs is not None and has_other_metadata_manager(configs):
            # Only Aquifer's metadata manager sends reports. Any report is therefore from before the
            # broker changed managers, and its Kafka version may be out of date.
            setups[broker_id] = _Setup(release=release_of("", level), has_other_manager=True)
            continue
        problems = report.shield_problems.items() if report else ()
        setups[broker_id] = _Setup(
            release=release_of(report.kafka_version if report else "", level),
            broken=frozenset((key, text) for key, text in problems if text),
        )
    return setups


def _finding(
    fault: Fault, setup: _Setup, cluster_id: str, broker_ids: Sequence[int], topics: set[str]
) -> Finding:
    """Returns the finding for a fault on brokers that have the same setup.

    It is an error only if their release certainly has the fault, and the fault is urgent or its
    shield is broken.
    """
    is_certain = fault.affects(setup.release)
    ids = ", ".join(map(str, broker_ids))
    who = f"brokers {ids} run" if len(broker_ids) > 1 else f"broker {ids} runs"
    has = "has" if is_certain else "may have"
    others = f" and {counted(len(topics) - 1, 'other topic')}" if len(topics) > 1 else ""
    found = FindingCode.KAFKA_FAULT.found(
        f"{fault.key} in cluster {cluster_id}",
        f"{who} {setup.release.text}, which {has} the fault {fault.key} (releases: "
        f"{fault.releases_text}): {fault.danger}; this concerns topic {min(topics)}{others}",
        setup.remedy(fault),
    )
    is_error = is_certain and (fault.is_urgent or fault.key in dict(setup.broken))
    return found if is_error else replace(found, severity=Severity.WARNING)


def _range_text(start: Version, end: Version) -> str:
    """Describes the releases from `start` up to, but excluding, `end` in words."""
    if start == _OLDEST:
        return "all" if end == NEWEST else f"before {version_text(end)}"
    if end == NEWEST:
        return f"{version_text(start)} and later"
    is_single = end == (*start[:-1], start[-1] + 1)  # From 4.0.0 to before 4.0.1 is just 4.0.0.
    return version_text(start) + ("" if is_single else f" to before {version_text(end)}")
