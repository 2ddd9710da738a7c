"""Creates a topic with the cluster's defaults."""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.defaults import DEFAULT_REPLICATION_FACTOR, NUM_PARTITIONS
from aquifer_core.cluster_metadata.topology import STATELESS_FEATURE
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.kafka.cluster import connect
from aquifer_admin.kafka.failures import refusal
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.services.connection import Session
from aquifer_admin.topics.local_retention import read_disk_notices

_BROKER_RESOURCE: Final = 4
_FIELDS: Final = {
    NUM_PARTITIONS: "num_partitions",
    DEFAULT_REPLICATION_FACTOR: "replication_factor",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Creation:
    """The new topic or the refusal, and what its creator should know about it."""

    result: pb.TopicResult
    notices: tuple[str, ...] = ()


async def create_topic(
    session: Session, new: pb.NewTopic, *, validate_only: bool, login: Callable[[], ClientSettings]
) -> Creation:
    """Not idempotent. `login` is used only to ask brokers of an earlier release for their defaults."""
    request = pb.CreateTopicsRequest(topics=[new], validate_only=validate_only)
    snapshot = await session.metadata.snapshot()
    unknown = _left_to_brokers(new) if snapshot.brokers else set()
    if unknown:
        of_cluster = await session.metadata.describe_configs(
            resource_type=pb.CONFIG_RESOURCE_TYPE_BROKER, accepts_omissions=True
        )
        unknown -= set(of_cluster.topic_defaults.configs)
    notices = []
    if unknown:
        try:
            for key, value in (await _ask_brokers(session, login(), snapshot, unknown)).items():
                # The service may know a higher default: its own, or a stopped broker's.
                if value > 1:
                    setattr(request.topics[0], _FIELDS[key], value)
        except AquiferError as error:
            notices.append(
                "Check the partitions and replicas: the cluster's release does not report its"
                f" defaults, and the brokers could not be asked ({error.message})."
            )
    [result] = (await session.metadata.create_topics.send(request)).results
    if result.error_reason:
        return Creation(result=result)
    notices += await read_disk_notices(session.metadata, new.name, result.topic.configs, snapshot)
    return Creation(result=result, notices=tuple(notices))


def _left_to_brokers(new: pb.NewTopic) -> set[str]:
    """The broker properties that decide the topic's shape."""
    keys = set()
    if new.num_partitions == -1 and not new.HasField("topic_id"):
        keys.add(NUM_PARTITIONS)
    if new.replication_factor == -1 and not is_coordinated(new.configs):
        keys.add(DEFAULT_REPLICATION_FACTOR)
    return keys


async def _ask_brokers(
    session: Session, settings: ClientSettings, snapshot: pb.ClusterSnapshot, keys: Collection[str]
) -> dict[str, int]:
    """The highest values of the running brokers. As in the service, stateless ones do not decide on replicas."""
    stateless = {
        broker.broker_id for broker in snapshot.brokers if STATELESS_FEATURE in broker.features
    }
    resource = {"resource_type": _BROKER_RESOURCE, "configuration_keys": sorted(keys)}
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
