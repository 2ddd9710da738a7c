"""Compares Apache Kafka's queues, threads and caches with the number of tiered partitions that a broker leads."""

from collections.abc import Iterator, Mapping
from typing import Final

from aquifer_admin.apache.model import ApacheCluster
from aquifer_admin.apache.releases import release_of

ADVISED: Final = {
    "remote.log.reader.max.pending.tasks": "1000",
    "remote.log.reader.threads": "32",
    "remote.fetch.max.wait.ms": "2000",
    "socket.send.buffer.bytes": "-1",
}
"""The settings that the manual and the chart print. tests/bench/kafka/settings.py measures them."""

_INDEX_CACHE: Final = "remote.log.index.file.cache.total.size.bytes"
_INDEX_SHARE: Final = 20 / 16384
"""Each batch of the usual size has an entry in the offset index and one in the time index."""
_FETCHES_MANY: Final = (4, 2, 0)
"""Since this release, a fetch reads up to 50 cold partitions instead of one."""
# Each entry has a setting, the number of led partitions from which it matters, its lowest
# sufficient value, and the effect of a lower one.
_NEEDS: Final = (
    ("remote.log.reader.max.pending.tasks", 13, 400, (
"lets a few consumers that replay fill the queue of remote reads, and fail"
)),
    ("socket.send.buffer.bytes", 13, 1 << 20, "makes Kafka copy a response with many cold partitions again and again"),
    ("remote.log.reader.threads", 500, 32, "makes the cold reads of one fetch wait for each other"),
    ("remote.fetch.max.wait.ms", 500, 2000, "ends a fetch of many cold partitions before all are read"),
)  # fmt: skip


def low_limits(
    cluster: ApacheCluster, broker_id: int, configs: Mapping[str, str]
) -> Iterator[tuple[str, str, str]]:
    """Yields (setting, effect, advised value) for each of a broker's `configs` that is too low.

    What suffices depends on the tiered partitions that the broker leads. The limits on remote reads
    matter only if its release may read many cold partitions in one fetch. The index cache should
    hold the indexes of one segment for each partition.
    """
    # One entry for each tiered partition that the broker leads; 0 if its segment size is unknown.
    segment_sizes = [
        topic.settings["segment.bytes"] if topic.settings else 0
        for topic in cluster.topics
        for partition in topic.info.partitions
        if topic.is_tiered and partition.leader == broker_id
    ]
    newest_possible_release = release_of("", cluster.metadata_levels.get(broker_id)).last
    fetches_many = newest_possible_release >= _FETCHES_MANY
    # Each need is (setting, lowest sufficient value, effect of a lower one, advised value).
    needs = [
        (key, minimum, f"with {count} or more tiered partitions {effect}", ADVISED[key])
        for key, count, minimum, effect in _NEEDS
        if fetches_many and len(segment_sizes) >= count
    ]
    index_bytes = int(sum(segment_sizes) * _INDEX_SHARE)
    effect = "cannot hold the indexes of one segment for each tiered partition"
    # The advised size is a power of two, between two and four times what is needed.
    needs.append((_INDEX_CACHE, index_bytes, effect, str(2 << index_bytes.bit_length())))
    for key, minimum, effect, advised in needs:
        if configs.get(key, "").isdecimal() and int(configs[key]) < minimum:
            yield key, effect, advised
