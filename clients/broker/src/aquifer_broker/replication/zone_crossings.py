"""Reports coordinated topics whose replication factor keeps consumers with `client.rack` from reading in their zone."""

import time
from typing import Final

from aquifer_core.cluster_metadata.zones import serving
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.escaping import shell_word

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.selector import REFERRAL_INTERVAL_S

_MAX_TOPICS: Final = 20


async def zone_crossings(view: ClusterView, partitions: HostedPartitions) -> list[Finding]:
    """Returns findings for topics that a consumer with `client.rack` recently read from another zone.

    Only reads on this broker count, and at most `_MAX_TOPICS` topics are reported.
    """
    since_s = time.monotonic() - REFERRAL_INTERVAL_S
    topics = {
        partition.topic_id_partition.topic
        for partition in partitions.hosted()
        if partition.crossed_zones_s > since_s
    }
    zones = len({broker.rack for broker in serving(view.brokers.values(), coordinated=True)})
    return [
        FindingCode.READS_CROSS_ZONES.found(
            f"topic {topic}",
            f"a consumer with client.rack reads topic {topic} from another zone, because the"
            f" replication factor lists no broker in its own",
            f"add diskless_az=ZONE to its client.id, or run `aquifer rebalance --topic {shell_word(topic)}"
            f" --replication-factor {zones} --apply` and declare that factor in any tool that manages the topic",
        )
        for topic in sorted(topics)[:_MAX_TOPICS]
    ]
