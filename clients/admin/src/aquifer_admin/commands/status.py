"""`aquifer status`: the verdict and the findings, and then the state of processes and partitions.

A `Replica` here is one process of a service, not a partition's replica. The *roster* is the list of
those processes, from their reports to the metadata service.
"""

from collections.abc import Iterator
from dataclasses import asdict

import typer
from aquifer_core.health.findings import FindingCode
from aquifer_core.health.roster import RUNNING, Replica
from aquifer_core.text.amounts import as_bytes, as_duration
from rich.console import RenderableType

from aquifer_admin.health.processes import ServiceState, State
from aquifer_admin.health.read_replica import ReadReplicaState
from aquifer_admin.health.reader import Health, read_health
from aquifer_admin.health.roster import Roster
from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import as_time
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.columns import PARTITION, TOPIC
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.findings import finding_documents, finding_lines
from aquifer_admin.terminal.move_tables import as_throttle, moving_tables
from aquifer_admin.terminal.render import Column, Report, details, stacked, table
from aquifer_admin.views.apache_kafka import ApacheView

_STATE = Column(
    key="state", header="STATE", bad=lambda state: state not in (State.SERVING, State.NOT_NEEDED)
)
_ADDRESS = Column(key="address", header="ADDRESS")
_ERROR = Column(key="error", header="ERROR", wraps=True)
_VERSION = Column(key="version", header="VERSION")
_SERVICE = (
    Column(key="service", header="SERVICE"),
    _ADDRESS,
    _STATE,
    _VERSION,
    Column(key="capabilities", header="CAPABILITIES", wraps=True),
    _ERROR,
)
_REPORTED = (
    Column(key="service", header="SERVICE"),
    _ADDRESS,
    Column(key="host", header="HOST"),
    Column(key="state", header="STATE", bad=lambda state: state != RUNNING),
    _VERSION,
)
_BROKER = (
    Column(key="broker_id", header="BROKER", justify="right"),
    Column(key="alive", header="LEASE", bad=lambda alive: not alive),
    Column(key="kafka_address", header="KAFKA"),
    Column(key="kafka_reachable", header="REACHABLE", bad=lambda reachable: not reachable),
    Column(key="log_service_address", header="LOG SERVICE"),
    Column(
        key="log_service_state", header="STATE", bad=lambda state: state not in (None, "serving")
    ),
    _VERSION,
    _ERROR,
)
_KAFKA_BROKER = (
    Column(key="broker_id", header="BROKER", justify="right"),
    Column(key="state", header="STATE", bad=lambda state: state != "up"),
    _ADDRESS,
    Column(key="replicas", header="REPLICAS", justify="right"),
    Column(key="leaders", header="LEADERS", justify="right"),
    Column(key="reported_ago_ms", header="LAST REPORT", show=as_duration, justify="right"),
)
_LOAD = Column(key="load", header="LOAD", show=lambda load: f"{load:.0%}", justify="right")
_COORDINATOR = (_ADDRESS, Column(key="role", header="ROLE"), _STATE, _VERSION, _LOAD, _ERROR)
_SHARD = (
    Column(key="shard", header="SHARD", justify="right"),
    Column(key="owner", header="OWNER", bad=lambda owner: owner is None),
    Column(key="partitions", header="PARTITIONS", justify="right"),
    _LOAD,
    Column(key="head_sequence", header="HEAD", justify="right"),
    Column(key="mirrored_sequence", header="MIRRORED", justify="right"),
    Column(key="checkpoint_sequence", header="CHECKPOINTED", justify="right"),
    Column(key="floor_lag_ms", header="FLOOR LAG", show=as_duration, justify="right"),
)
_ONLY_DOWN = {
    FindingCode.SERVICE_DOWN,
    FindingCode.STORE_REFUSED,
    FindingCode.BROKER_DOWN,
    FindingCode.PARTITION_OFFLINE,
}
_DOWN = _ONLY_DOWN | {FindingCode.COORDINATOR_DOWN}
# `errors` and `warnings` leave out what other fields of the JSON output say.
_IN_OTHER_FIELDS = _ONLY_DOWN | {
    FindingCode.EXPIRATION_PAUSED,
    FindingCode.MOVE_BLOCKED,
    FindingCode.NO_BROKER,
    FindingCode.PARTITION_UNDER_REPLICATED,
    FindingCode.TIERING_FAILING,
    FindingCode.TIERING_OVERDUE,
    FindingCode.TIERING_PAUSED,
}
_MAX_ROWS = 20
_UNHEALTHY = (
    TOPIC,
    PARTITION,
    _STATE,
    Column(key="replicas", header="REPLICAS"),
    Column(key="isr", header="ISR"),
    Column(key="waiting_for", header="WAITING FOR"),
    Column(key="failed_disks", header="FAILED DISKS"),
)
_REPLICA_LAG = (
    Column(key="topic", header="TOPIC", wraps=True),
    Column(key="partitions", header="PARTITIONS", justify="right"),
    Column(key="offsets_behind", header="OFFSETS BEHIND", justify="right"),
    Column(key="unknown_partitions", header="END UNKNOWN", justify="right"),
    Column(key="tiered_until_ms", header="TIERED UNTIL", show=as_time),
)
_PARTITIONS = (
    Column(key="topics", header="TOPICS"),
    Column(key="partitions", header="PARTITIONS"),
    Column(key="leaderless_partitions", header="LEADERLESS", bad=bool),
    Column(key="under_replicated_partitions", header="UNDER-REPLICATED", bad=bool),
    Column(key="managed_partitions", header="MANAGED"),
    Column(key="paused_partitions", header="PAUSED", bad=bool),
    Column(key="expiration_paused_topics", header="TOPICS TO CONFIRM", bad=bool),
    Column(key="failing_partitions", header="FAILING", bad=bool),
    Column(key="copy_lag_bytes", header="LAG BYTES", show=as_bytes),
    Column(key="copy_lag_segments", header="LAG SEGMENTS"),
    Column(key="copy_lag_ms", header="OLDEST LAG", show=as_duration),
)
app = typer.Typer()


@command(app, "status", asks_kafka=True, on_read_replica=True)
async def status(session: Session) -> Report:
    """Check every service and broker, and that every offset is accounted for; exit code 1 if a finding is an error."""
    health = await read_health(session)
    document = await _document(health)
    return Report(
        document=document, body=_body(health, document), exit_code=int(not document["ok"])
    )


async def _document(health: Health) -> Document:
    """Returns the JSON output. A part that does not apply, or could not be read, is None."""
    # `errors` and `warnings` omit the findings that another field already shows, such as `down`.
    listed_findings = [
        finding for finding in health.findings if finding.code not in _IN_OTHER_FIELDS
    ]
    down = dict.fromkeys(finding.subject for finding in health.findings if finding.code in _DOWN)
    # `down` also lists the services that cannot serve because something that they need is down.
    blocked_by_outage = [
        f"{row.role} at {row.address}"
        for row in health.services
        if row.outage and not row.is_serving
    ]
    version_of = health.roster.version_of
    brokers = [
        asdict(row) | {"version": version_of("broker", f"broker {row.broker_id}")}
        for row in health.brokers or ()
    ]
    return {
        "ok": not any(finding.is_error for finding in health.findings),
        "down": [*down, *blocked_by_outage],
        "errors": [finding.text for finding in listed_findings if finding.is_error],
        "warnings": [finding.text for finding in listed_findings if not finding.is_error],
        "findings": finding_documents(health.findings),
        "audit": {"partitions": health.audit.partitions, "age_ms": health.audit.age_ms},
        "services": [_service_document(row, health.roster) for row in health.services],
        "replicas": list(map(_replica_document, health.roster.replicas)),
        "cluster_level": health.roster.level and asdict(health.roster.level),
        "durability": health.durability and asdict(health.durability),
        "brokers": None if health.brokers is None else brokers,
        "kafka_clusters": [await _cluster_document(view) for view in health.kafka_clusters],
        "coordinators": [
            asdict(row) | {"version": version_of("coordinator", row.address)}
            for row in health.journal.coordinators
        ],
        "shards": list(map(asdict, health.journal.shards)),
        "shards_note": health.journal.note or None,
        "partitions": health.partitions and asdict(health.partitions) | asdict(health.tiering),
        "unhealthy_partitions": list(map(asdict, health.unhealthy)),
        "moves": list(map(asdict, health.moves)),
        "read_replica": health.read_replica and _read_replica_document(health.read_replica),
        "trash": health.trash and asdict(health.trash),
    }


def _body(health: Health, document: Document) -> RenderableType:
    """Renders the verdict, the findings and the tables. `document` is the JSON output."""
    if document["ok"]:
        verdict = "Everything is up."
    elif document["down"]:
        verdict = f"Down: {', '.join(document['down'])}."
    else:
        verdict = "There are errors."
    notices = filter(None, [*health.notices, health.trash.notice if health.trash else None])
    level = [f"The cluster level is {health.roster.level.text}."] if health.roster.level else []
    durability = [health.durability.text] if health.durability and health.has_nodes else []
    return stacked(
        verdict,
        *finding_lines(health.findings),
        *notices,
        *_tables(health, document),
        *filter(None, [health.roster.load_text]),
        *durability,
        *level,
    )


async def _cluster_document(view: ApacheView) -> Document:
    brokers = [
        asdict(load) | {"reported_ago_ms": view.report_ages_ms.get(load.broker_id)}
        for load in await view.broker_loads()
    ]
    return {"cluster_id": view.kafka_cluster_id, "asked": view.is_asked, "brokers": brokers}


def _read_replica_document(replica: ReadReplicaState) -> Document:
    return {key: value for key, value in asdict(replica).items() if key != "findings"}


def _read_replica_tables(replica: ReadReplicaState) -> Iterator[RenderableType]:
    """Yields a table of how far a read replica's topics are behind its source, and a summary."""
    lags = [*replica.topics[:_MAX_ROWS], *filter(None, [replica.total])]
    rows = [asdict(lag) | {"topic": lag.topic or "(all)"} for lag in lags]
    yield table("Behind the source", _REPLICA_LAG, rows)
    yield (
        f"This is a read replica of cluster {replica.source_cluster_id},"
        f" compared with it {as_duration(replica.age_ms)} ago."
    )


def _replica_document(replica: Replica) -> Document:
    keys = ("service", "address", "host", "zone", "state", "version", "level", "reported_ago_ms")
    return {key: getattr(replica, key) for key in keys} | {"load": replica.load._asdict()}


def _service_document(service: ServiceState, roster: Roster) -> Document:
    """Returns a service's JSON entry. Only a storage service that has answered has capabilities."""
    row: Document = {
        "service": service.role,
        "address": service.address,
        "state": service.state,
        "error": service.error,
    }
    if (store := service.capabilities) is None:
        return row | {
            "version": roster.version_of(service.role, service.address),
            "capabilities": None,
        }
    return row | {
        "version": store.version,
        "capabilities": {
            "backend": store.backend,
            **({"read_only": True} if store.read_only else {}),
            "compression": store.compression,
            "encryption": store.encryption,
            "chunk_size_bytes": store.chunk_size_bytes,
            "max_segment_bytes": store.max_segment_bytes,
            "max_message_data_bytes": store.max_message_data_bytes,
        },
        "location": store.location or None,
    }


def _tables(health: Health, document: Document) -> Iterator[RenderableType]:
    """Yields the tables that apply to this cluster, mostly from the rows in the JSON `document`."""
    yield table("Services", _SERVICE, document["services"])
    if others := health.roster.others:
        yield table(
            "Replicas known from their reports", _REPORTED, list(map(_replica_document, others))
        )
    # An empty table of broker nodes is shown only if there is no Apache Kafka cluster either.
    if health.brokers or (health.brokers is not None and not document["kafka_clusters"]):
        yield table("Brokers", _BROKER, document["brokers"])
    for cluster in document["kafka_clusters"]:
        yield table(
            f"Apache Kafka cluster {cluster['cluster_id']}", _KAFKA_BROKER, cluster["brokers"]
        )
    if health.journal.shards:
        yield table("Coordinators", _COORDINATOR, document["coordinators"])
        yield table("Journal", _SHARD, document["shards"])
        if health.journal.note:
            yield health.journal.note
    if health.read_replica is not None:
        yield from _read_replica_tables(health.read_replica)
    elif health.partitions is not None:
        yield details("Partitions", _PARTITIONS, document["partitions"])
    if health.unhealthy:
        yield table(
            "Unhealthy partitions", _UNHEALTHY, document["unhealthy_partitions"][:_MAX_ROWS]
        )
    if len(health.unhealthy) > _MAX_ROWS:
        yield f"{len(health.unhealthy) - _MAX_ROWS} more are listed in the JSON output."
    throttle = f", {as_throttle(health.throttle)}" if health.throttle else ""
    yield from moving_tables(f"Moves in progress{throttle}", list(map(asdict, health.moves)))
