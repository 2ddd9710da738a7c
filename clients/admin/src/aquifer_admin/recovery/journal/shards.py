"""Works out, for a rebuild, which shard each log was in and which WAL files it must read.

A shard is the partitions of one journal, and the mirror is the journal's copy in the bucket. A
shard's floor is the WAL epoch up to which the journal has decided every batch. The rules J7 and J8
are in docs/internals/coordinator.md.
"""

from collections import defaultdict
from collections.abc import Mapping

from aquifer_core.journal.logs import LogKey, split_key
from aquifer_core.journal.shards import FIRST_SHARD

from aquifer_admin.recovery.journal.mirror_reader import Generation


class LogShards:
    """The shard of each log, as far as the cluster manifest or the mirror names it.

    The two name different shards only for a topic that was deleted, and then created again under
    its id.

    Attributes:
        lowest_floor: The lowest floor that applies to any log.
    """

    def __init__(self, generations: Mapping[int, Generation], known: Mapping[LogKey, int]) -> None:
        """Takes what was read of each shard's mirror, and in `known` the manifest's shard by log."""
        self._generations = generations
        self._shards_by_log = defaultdict(list, {key: [shard] for key, shard in known.items()})
        for shard, generation in generations.items():
            for key in generation.bounds:
                self._shards_by_log[key].append(shard)
        # A shard other than the first acknowledges nothing until its first round is mirrored
        # (rule J8), so one with an empty mirror was never used.
        self._used_shards = [shard for shard in generations if not generations[shard].is_empty]
        # A log whose shard is unknown may have been in any used shard, so it gets the lowest floor.
        self._default_floor = min(map(self._floor, {FIRST_SHARD, *self._used_shards}))
        self.lowest_floor = min([self._default_floor, *map(self._floor, set(known.values()))])

    def shard_of(self, key: LogKey) -> int:
        """Returns the shard of a rebuilt log.

        If neither the manifest nor the mirror names a shard, one is chosen by the partition number.
        Any shard will do, because the new generation has all the log's entries.
        """
        if named := self._shards_by_log.get(key):
            return named[0]
        return (
            self._used_shards[split_key(key)[1] % len(self._used_shards)]
            if self._used_shards
            else FIRST_SHARD
        )

    def floor_of(self, key: LogKey) -> int:
        """Returns the WAL epoch up to which a log's batches need not be taken from their files (rule J7)."""
        return min(map(self._floor, self._shards_by_log.get(key, ())), default=self._default_floor)

    def generation_of(self, shard: int) -> Generation:
        """Returns what was read of a shard, which may be nothing."""
        return self._generations.get(shard) or Generation(0, shard)

    def _floor(self, shard: int) -> int:
        return self.generation_of(shard).floor
