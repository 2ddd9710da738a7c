"""Creates a topic with the cluster's defaults."""

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from typing import Any, Final

from aquifer_core.cluster_metadata.defaults import DEFAULT_REPLICATION_FACTOR, NUM_PARTITIONS
from aquifer_core.cluster_metadata.topology import NewTopic, TopicResult, are_all_stateless
from aquifer_core.config.declared import with_diskless_default
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError, InvalidConfigurationError

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.kafka.cluster import BROKER_RESOURCE, connect
from aquifer_admin.kafka.failures import refusal
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.output.kinds import Kind
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.topics.local_retention import read_disk_notices

_FIELDS: Final = {
    NUM_PARTITIONS: "num_partitions",
    DEFAULT_REPLICATION_FACTOR: "replication_factor",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Creation:
    """The new topic or the refusal, and what its creator should know about it."""

    result: TopicResult
    notices: tuple[str, ...] = ()


async def create_topic(
    session: Session,
    new: NewTopic,
    topic_id: str | None,
    *,
    validate_only: bool,
    login: Callable[[], ClientSettings],
    kind: Kind | None = None,
) -> Creation:
    """Creates a topic. Not idempotent. `login` is used only to ask brokers for defaults that the metadata service does not report."""
    metadata = session.metadata
    snapshot = await metadata.snapshot()
    if kind not in (None, Kind.COORDINATED) and are_all_stateless(snapshot.brokers):
        raise InvalidConfigurationError(
            f"a {kind} topic needs disks, and every broker is stateless; use --kind coordinated, or add a broker with a disk"
        )
    unknown = _left_to_brokers(new, topic_id) if snapshot.brokers else set()
    if unknown:
        unknown -= set(await metadata.topic_defaults("") or ())
    notices = []
    if unknown:
        try:
            defaults = await _ask_brokers(session, login(), snapshot, unknown)
            # The service may know a higher default: its own, or a stopped broker's.
            fields: dict[str, Any] = {_FIELDS[key]: n for key, n in defaults.items() if n > 1}
            new = replace(new, **fields)
        except AquiferError as error:
            notices.append(
                "Check the partitions and replicas: the cluster's release does not report its"
                f" defaults, and the brokers could not be asked ({error.message})."
            )
    result = await metadata.create_topic(new, topic_id, validate_only=validate_only)
    if result.reason or result.topic is None:
        return Creation(result=result)
    notices += await read_disk_notices(metadata, new.name, result.topic.configs, snapshot)
    return Creation(result=result, notices=tuple(notices))


def _left_to_brokers(new: NewTopic, topic_id: str | None) -> set[str]:
    """The broker properties that decide the topic's shape."""
    keys = set()
    if new.num_partitions == -1 and topic_id is None:
        keys.add(NUM_PARTITIONS)
    if new.replication_factor == -1 and not is_coordinated(with_diskless_default(new.configs)):
        keys.add(DEFAULT_REPLICATION_FACTOR)
    return keys


async def _ask_brokers(
    session: Session, settings: ClientSettings, snapshot: Snapshot, keys: Collection[str]
) -> dict[str, int]:
    """The highest values of the running brokers. As in the service, stateless ones do not decide on replicas."""
    stateless = {broker.broker_id for broker in snapshot.brokers if broker.is_stateless}
    resource = {"resource_type": BROKER_RESOURCE, "configuration_keys": sorted(keys)}
    async with connect(session, settings) as cluster:
        responses = await in_parallel(
            cluster.ask(
                address, "describe_configs", resources=[resource | {"resource_name": str(n)}]
            )
            for n, address in cluster.brokers.items()
        )
    highest = dict.fromkeys(keys, 1)
    for [result] in (response.results for response in responses):
        if result.error_code:
            raise refusal(f"broker {result.resource_name}", result.error_code, result.error_message)
        for config in result.configs:
            if config.name == NUM_PARTITIONS or int(result.resource_name) not in stateless:
                highest[config.name] = max(highest[config.name], int(config.value))
    return highest
