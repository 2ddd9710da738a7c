"""Works out which shard each log was in, and what its generation of the journal says of the log's stored batches."""

from collections import defaultdict
from collections.abc import Mapping

from aquifer_core.journal.logs import LogKey, split_key
from aquifer_core.journal.shards import FIRST_SHARD

from aquifer_admin.recovery.journal.mirror_reader import Generation


class LogShards:
    """The shards of the logs, as far as the manifest and the mirror name them.

    The two differ only for a topic that was deleted, and then created again under its id.
    """

    def __init__(self, generations: Mapping[int, Generation], known: Mapping[LogKey, int]) -> None:
        """`known` has the shard of each log in the manifest."""
        self._generations = generations
        self._named = defaultdict(list, {key: [shard] for key, shard in known.items()})
        for shard, generation in generations.items():
            for key in generation.bounds:
                self._named[key].append(shard)
        # A further shard has acknowledged nothing before its first round was mirrored (rule J8).
        self._used = [shard for shard in generations if not generations[shard].is_empty]
        self._any_floor = min(map(self._floor, {FIRST_SHARD, *self._used}))
        self.lowest_floor = min([self._any_floor, *map(self._floor, set(known.values()))])

    def shard_of(self, key: LogKey) -> int:
        """Returns the shard of a rebuilt log.

        A log that nothing names gets any, because the new generation has all its entries.
        """
        if named := self._named.get(key):
            return named[0]
        return self._used[split_key(key)[1] % len(self._used)] if self._used else FIRST_SHARD

    def floor_of(self, key: LogKey) -> int:
        """Returns the WAL epoch up to which a log's batches need not be taken from their files (rule J7)."""
        return min(map(self._floor, self._named.get(key, ())), default=self._any_floor)

    def generation_of(self, shard: int) -> Generation:
        """Returns what was read of a shard, which may be nothing."""
        return self._generations.get(shard) or Generation(0, shard)

    def _floor(self, shard: int) -> int:
        return self.generation_of(shard).floor
