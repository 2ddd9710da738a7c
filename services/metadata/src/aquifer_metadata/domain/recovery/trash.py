"""Updates a topic in the trash from what a recovery has found.

Its replicas may have moved, and it may have been restored and used, since the manifest was written.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from aquifer_core.cluster_metadata.recovery import EPOCH_GAP
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true

from aquifer_metadata.domain.recovery.reconciliation import TopicEvidence, recovered_configs


@dataclass(frozen=True, slots=True)
class TrashedTopic:
    """What the trash has saved of a topic. A partition is an empty mapping if it has never been on a broker."""

    configs: Mapping[str, str]
    partitions: Sequence[Mapping[str, Any]]
    deleted_ms: int


def revised(kept: TrashedTopic, found: TopicEvidence) -> TrashedTopic:
    """Returns the trash's record of a topic (`kept`), updated with what the recovery has `found`.

    The result has the configs, partitions and replicas that the topic needs, once it is restored,
    to serve every record that was found.
    """
    highest_partition = max([len(kept.partitions) - 1, *found.local, *found.remote, *found.journal])
    # Partitions that the trash does not know begin as empty mappings.
    saved = [*kept.partitions, *[dict[str, Any]()] * (highest_partition + 1 - len(kept.partitions))]
    partitions = [_partition(entry, found, number) for number, entry in enumerate(saved)]
    # A later copy or leader epoch shows that the topic was restored and tiered after this record.
    was_tiered_after_deletion = any(
        remote.copied_ms > kept.deleted_ms
        or remote.leader_epoch > saved[number].get("leader_epoch", -1)
        for number, remote in found.remote.items()
    )
    if not (
        was_tiered_after_deletion or found.journal or is_true(kept.configs, REMOTE_STORAGE_ENABLE)
    ):
        # Nothing shows that the topic is tiered. So it had given up any segments that were found,
        # by disabling tiering or cancelling a conversion, and they must not affect its configs.
        found = replace(found, remote={})
    as_saved = TopicInfo(
        topic_id=found.topic_id, name=found.name, configs=dict(kept.configs), partitions=()
    )
    configs = recovered_configs(replace(found, restored=as_saved))
    return replace(kept, configs=configs, partitions=partitions)


def _partition(saved: Mapping[str, Any], found: TopicEvidence, number: int) -> Mapping[str, Any]:
    """Returns a saved partition, updated with the logs and segments that were found of it.

    The brokers that have a log join its replicas, its epochs rise `EPOCH_GAP` above any that were
    found, and its ISR becomes unknown. A partition of which nothing is known stays as it is.
    """
    holders = found.local.get(number, {})
    sources = [found.remote.get(number), found.journal.get(number), *holders.values()]
    leader_epoch = max([saved.get("leader_epoch", -1), *(e.leader_epoch for e in sources if e)])
    if leader_epoch < 0 and not holders:
        return saved
    return {
        **saved,
        "replicas": list(dict.fromkeys([*saved.get("replicas", ()), *holders])),
        "isr": [],
        "leader_epoch": leader_epoch + EPOCH_GAP,
        "partition_epoch": max(leader_epoch, saved.get("partition_epoch", 0)) + EPOCH_GAP,
    }
