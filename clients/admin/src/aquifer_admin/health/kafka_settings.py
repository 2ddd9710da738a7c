"""Names what is missing or harmful for tiering in the settings of a running Apache Kafka cluster."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode, Severity, errors_first
from aquifer_core.text.amounts import as_bytes
from aquifer_rpc import kafka_reports as reports

from aquifer_admin.apache import managers
from aquifer_admin.apache.asking import connect_to_apache
from aquifer_admin.apache.model import ApacheCluster, ApacheTopic
from aquifer_admin.apache.reader import read_apache
from aquifer_admin.cluster.retention import kafka_configs_command
from aquifer_admin.health.differing_brokers import disputed_defaults, unsafe_brokers
from aquifer_admin.health.kafka_faults import fault_findings, releases_of
from aquifer_admin.health.kafka_limits import low_limits
from aquifer_admin.health.processes import failed_check
from aquifer_admin.health.tiering import tiering_findings
from aquifer_admin.output.errors import UsageError
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Role
from aquifer_admin.views.apache_kafka import ApacheView

_JAR: Final = "/opt/aquifer/aquifer-kafka-plugin.jar"
_MIGRATE: Final = (
    'this cluster already tiers, so follow "Move to Aquifer" in deploy/kafka/README.md'
)
_MIB: Final = 1 << 20


class _Range(NamedTuple):
    """The range of values in which a broker's setting does no harm.

    Attributes:
        advised: The value that the remedy suggests.
        effect: What a value outside the range does, as a clause that follows `key=value`.
    """

    minimum: int
    maximum: int | None
    advised: int
    effect: str
    severity: Severity = Severity.WARNING


_RANGES: Final = {
    "remote.log.metadata.custom.metadata.max.bytes": _Range(
        128, None, 128, "stops copying for good at the first segment with more", Severity.ERROR
    ),
    "remote.log.manager.task.interval.ms": _Range(
        0, 600_000, 30_000, "lets rolled segments wait that long for their copy"
    ),
    "log.retention.check.interval.ms": _Range(
        0, 3_600_000, 300_000, "keeps copied segments on disks for that long"
    ),
    "remote.fetch.max.wait.ms": _Range(
        500, None, 2000, "ends fetches before an object store usually responds"
    ),
    "remote.log.reader.threads": _Range(4, None, 32, "makes cold reads wait for each other"),
    "remote.log.index.file.cache.total.size.bytes": _Range(
        64 * _MIB, None, 1 << 30, "makes cold reads download their indexes again and again"
    ),
    "remote.log.manager.copy.max.bytes.per.second": _Range(
        _MIB, None, 100 * _MIB, "lets disks fill faster than segments are copied"
    ),
    "remote.log.manager.fetch.max.bytes.per.second": _Range(
        _MIB, None, 100 * _MIB, "all but stops cold reads"
    ),
}


class _Problem(NamedTuple):
    """A wrong setting that several brokers may share. The finding puts their ids before `cause`."""

    key: str
    cause: str
    remedy: str
    severity: Severity = Severity.ERROR
    code: FindingCode = FindingCode.KAFKA_SETTING


@dataclass(frozen=True, slots=True, kw_only=True)
class Checked:
    """A cluster, the release of each broker that tiers, and the findings, errors first."""

    cluster: ApacheCluster
    releases: Mapping[int, str]
    findings: Sequence[Finding]


async def check_kafka(session: Session) -> Checked:
    """Checks the tiering setup of the Apache Kafka cluster at `--bootstrap`.

    It covers the settings of brokers and topics, Kafka's known faults, the storage service, and
    failing tiering tasks.

    Raises:
        UsageError: `--bootstrap` is missing, or points to Aquifer's broker nodes.
        AquiferError: Kafka or the metadata service cannot be queried.
    """
    nodes = await session.metadata.snapshot()
    async with connect_to_apache(session, nodes) as kafka:
        if kafka is None:
            raise UsageError(
                "this command applies only to Apache Kafka; name its brokers with --bootstrap"
            )
        answers = await kafka.broker_configs(kafka.brokers)
    apache = await read_apache(session, nodes, logs=False)
    if (cluster := apache.asked) is None:
        assert apache.problem is not None
        raise apache.problem
    configs, findings = {}, []
    for broker_id, answer in answers.items():
        if isinstance(answer, AquiferError):
            findings += [FindingCode.CHECK_FAILED.found(f"broker {broker_id}", answer.message, "")]
        else:
            configs[broker_id] = answer
    findings += [*unsafe_brokers(cluster).values(), *disputed_defaults(cluster)]
    findings += broker_findings(cluster, configs)
    findings += fault_findings(cluster, with_doubtful=True)
    max_segment_bytes = None
    try:
        storage = await session.storage.get_capabilities()
        max_segment_bytes = storage.max_segment_bytes
        if not storage.verifies_store:
            findings.append(_unverified_store())
    except AquiferError as error:
        findings.append(failed_check("storage", Role.STORAGE, error))
    findings += topic_findings(cluster.topics, max_segment_bytes)
    findings += await _unreadable_segments(session, cluster)
    rows = await ApacheView(session, cluster).tiering_states()
    findings += tiering_findings([row for row in rows if row.failing_task and not row.state.paused])
    return Checked(cluster=cluster, releases=releases_of(cluster), findings=errors_first(findings))


def broker_findings(
    cluster: ApacheCluster, configs: Mapping[int, Mapping[str, str]]
) -> Iterator[Finding]:
    """Yields one finding for each wrong broker setting, naming all brokers that have that setting.

    `configs` has each broker's settings by broker id. A further finding names the brokers that are
    down, and so were not checked.
    """
    reporting = {
        broker.report.broker_id for broker in cluster.reports if reports.is_reporting(broker)
    }
    has_tiered_topics = any(topic.is_tiered for topic in cluster.topics)
    brokers = defaultdict(list)  # Problem -> the ids of the brokers that have it.
    for broker_id, settings in sorted(configs.items()):
        # A cluster that already tiers needs the migration procedure. The exception is a broker with
        # tiering off while other brokers run the plugin: it only needs their settings.
        only_lacks_settings = not managers.is_tiering_on(settings) and bool(reporting)
        must_migrate = has_tiered_topics and not only_lacks_settings
        problems = list(
            _problems(settings, must_migrate=must_migrate, is_reporting=broker_id in reporting)
        )
        for key, effect, advised in low_limits(cluster, broker_id, settings):
            if all(problem.key != key for problem in problems):  # One problem for each setting.
                problems.append(_bad_value(key, settings[key], effect, advised, Severity.WARNING))
        for problem in problems:
            brokers[problem].append(str(broker_id))
    for problem, ids in brokers.items():
        cause = f"broker{'s' if len(ids) > 1 else ''} {', '.join(ids)}: {problem.cause}"
        found = problem.code.found(problem.key, cause, problem.remedy)
        yield replace(found, severity=problem.severity)
    if down := [str(broker.broker_id) for broker in cluster.brokers if not broker.alive]:
        cause = f"the settings of broker {', '.join(down)} are not checked"
        yield FindingCode.CHECK_SKIPPED.found("brokers", cause, "start it, and repeat")


def topic_findings(
    topics: Sequence[ApacheTopic], max_segment_bytes: int | None
) -> Iterator[Finding]:
    """Yields findings for settings that keep a tiered topic from being copied or from freeing disk space.

    It also warns if no topic is tiered. `max_segment_bytes` is the largest segment that the storage
    service accepts, or None if that is unknown.
    """
    if not any(topic.is_tiered and not topic.is_gone for topic in topics):
        command = kafka_configs_command(
            "TOPIC", {"remote.storage.enable": True, "local.retention.ms": 3_600_000}
        )
        yield _warning("topics", "no topic is tiered yet", f"run {command}")
    for topic in topics:
        if not topic.is_tiered or (settings := topic.settings) is None:
            continue
        name, segment_bytes = topic.name, settings["segment.bytes"]
        if max_segment_bytes and segment_bytes > max_segment_bytes:
            yield FindingCode.KAFKA_SETTING.found(
                name,
                (
                    f"topic {name} has segments of {as_bytes(segment_bytes)}, and storage refuses "
                    f"those above {as_bytes(max_segment_bytes)}"
                ),
                f"run {kafka_configs_command(name, {'segment.bytes': max_segment_bytes})}",
            )
        if advice := settings.advice(name, is_apache_kafka=True):
            yield _warning(name, advice, "")


def _problems(
    configs: Mapping[str, str], *, must_migrate: bool, is_reporting: bool
) -> Iterator[_Problem]:
    """Yields what is wrong with one broker's tiering settings.

    Args:
        configs: The broker's settings.
        must_migrate: The cluster already has tiered data, so changing a manager class needs the
            migration procedure.
        is_reporting: The broker's plugin sends reports to this metadata service.
    """
    is_on = configs.get(managers.ENABLE) == "true"
    if not is_on:
        remedy = f"add `{managers.ENABLE}=true` to server.properties, also on dedicated controllers"
        yield _Problem(managers.ENABLE, "tiering is off", remedy)
    # The storage manager and the metadata manager each need Aquifer's class and an address.
    for key, our_class, default_prefix, endpoints in (
        (
            managers.STORAGE_MANAGER,
            managers.OUR_STORAGE_MANAGER,
            "rsm.config.",
            "aquifer.storage.endpoints=HOST:7100",
        ),
        (
            managers.METADATA_MANAGER,
            managers.OUR_METADATA_MANAGER,
            "rlmm.config.",
            "aquifer.metadata.endpoints=HOST:7200",
        ),
    ):
        base = key.removesuffix("class.name")
        # A whole line of the file, such as `rsm.config.aquifer.storage.endpoints=HOST:7100`.
        address_line = configs.get(f"{base}impl.prefix", default_prefix) + endpoints
        address_key, _, _ = address_line.partition("=")
        given = configs.get(key)
        if given != our_class:
            lines = f"add `{key}={our_class}`, `{base}class.path={_JAR}` and `{address_line}` to server.properties"
            # Kafka's own metadata manager works with Aquifer's storage manager.
            works = is_on and configs.get(managers.STORAGE_MANAGER) == managers.OUR_STORAGE_MANAGER
            effect = ", so Aquifer does not know the segments" if works else ""
            yield _Problem(
                key,
                f"{key} is {given or 'not set'}{effect}",
                _MIGRATE if must_migrate else lines,
                Severity.WARNING if works else Severity.ERROR,
            )
        elif address_key not in configs:
            yield _Problem(
                address_key,
                f"{address_key} is not set",
                f"add `{address_line}` to server.properties",
            )
        elif key == managers.METADATA_MANAGER and is_on and not is_reporting:
            yield _Problem(
                address_key,
                "the plugin does not report to this metadata service",
                f"check `{address_line}` with `java -jar {_JAR} check server.properties` on the broker",
                code=FindingCode.PLUGIN_SILENT,
            )
    for key, allowed in _RANGES.items():
        text = configs.get(key, "")
        if not text.isdecimal():
            continue
        value = int(text)
        is_too_high = allowed.maximum is not None and value > allowed.maximum
        if value < allowed.minimum or is_too_high:
            yield _bad_value(key, text, allowed.effect, allowed.advised, allowed.severity)


def _bad_value(key: str, text: str, effect: str, advised: object, severity: Severity) -> _Problem:
    remedy = f"set `{key}={advised}` in server.properties, or with kafka-configs.sh if it was set that way"
    return _Problem(key, f"{key}={text} {effect}", remedy, severity)


async def _unreadable_segments(session: Session, cluster: ApacheCluster) -> list[Finding]:
    """Returns a finding for each topic with segments that its brokers cannot read.

    These are segments that an earlier storage plugin wrote, if a broker does not have that plugin
    configured.
    """
    # The ids of the topics on brokers that lack the earlier plugin.
    unable = {
        topic.topic_id
        for broker in cluster.reports
        if reports.is_reporting(broker) and broker.report.reads_only_own_segments
        for topic in broker.report.topics
    }
    stored = await session.metadata.kafka_topics(counts=True) if unable else ()
    return [
        FindingCode.KAFKA_SETTING.found(
            topic.name,
            (
                f"topic {topic.name} has {counted(topic.other_plugin_segments, 'segment')} of "
                "another storage plugin, which its brokers cannot read"
            ),
            (
                "add `rsm.config.aquifer.previous.class.name=CLASS` and "
                "`rsm.config.aquifer.previous.class.path=PATH` to server.properties"
            ),
        )
        for topic in stored
        if topic.other_plugin_segments and topic.topic_id in unable
    ]


def _unverified_store() -> Finding:
    return _warning(
        "storage",
        (
            "the storage service keeps no trash, and would not notice a wrong bucket, nor finish "
            "a deletion whose broker is lost"
        ),
        "set `AQUIFER_STORAGE_METADATA__ENDPOINTS=HOST:7200` for it",
    )


def _warning(subject: str, cause: str, remedy: str) -> Finding:
    found = FindingCode.KAFKA_SETTING.found(subject, cause, remedy)
    return replace(found, severity=Severity.WARNING)
