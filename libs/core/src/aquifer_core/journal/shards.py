"""What all processes agree on about the journal's shards."""

from typing import Final

from aquifer_core.bounds.services import JOURNAL_SHARDS

FIRST_SHARD: Final = 0
"""The only shard of a small cluster."""

MAX_SHARDS: Final = JOURNAL_SHARDS.most

BUSY_LOAD: Final = 0.7
"""The share of a core from which a shard or a coordinator needs relief."""

SHARDING_COORDINATORS: Final = 3
"""From this many coordinators on, each gets a shard. Two are an owner and its standby."""


def name_in_shard(name: str, shard: int) -> str:
    """Names something that each shard has, such as a loop. That of the first shard has the plain name."""
    return name if shard == FIRST_SHARD else f"{name} of shard {shard}"
