"""All that a rolling upgrade from the previous release needs.

The next release rewrites this module.

Release 0.7.0 has no cluster level. It looks for four signs of an older peer instead, so this
release must show them: the features of brokers, the user agent, the comment on `LISTEN`, and the
request fields whose comment in `protos` names this module.

Its metadata service also goes on serving after the migration, so the schema keeps three things that
this release does not use: the tables `older_process` and `transaction_state`, and the column
`cluster.trash_by_default`.
"""

from collections.abc import Collection, Iterable
from typing import Final

from aquifer_core.upgrade.level import ClusterLevel, stated_level

VERSION: Final = "0.7.0"
SCHEMA: Final = "0045"
LEVEL: Final = ClusterLevel.RELEASE_0_7
"""The level of a process that reports none."""

USER_AGENT: Final = "aquifer-rewrites aquifer-shards"
"""Without these words, it takes a caller for one that knows neither merged segments nor shards."""
LISTEN_COMMENT: Final = "0.6.0"
"""Without this comment, it takes a metadata service for an old one, and stops merging and compaction."""

_BROKER_FEATURES: Final = (
    "replication",
    "transactions",
    "leader-recovery",
    "checked-markers",
    "transaction-topic-ids",
    "yields-groups",
    "reassignment-throttle",
    "departure",
    "coordinated-compaction",
    "journal-shards",
    "declared-starts",
    "declared-factor",
    "linked-topics",
    "hidden-topics",
)
_CONVERSION: Final = "topic-conversion"
_VERIFIED_CONVERSION: Final = "verified-conversion"
_LEVEL_PREFIX: Final = "level="


def level_of_caller(user_agent: str) -> int | None:
    """Returns the level of a caller, or None if it is not one of Aquifer's programs."""
    stated = stated_level(user_agent)
    return LEVEL if stated is None and USER_AGENT in user_agent else stated


def with_level(features: Collection[str], level: int) -> tuple[str, ...]:
    """Returns a broker's features as they are sent and stored, with its cluster level among them.

    The level is sent as a feature such as `level=2`, because the previous release's metadata
    service would drop a new field.

    The features that the previous release looks for are added too. Without a `level=` feature they
    mean `LEVEL`, which is that release's level. A broker below `LEVEL` gets no additions.
    """
    if level < LEVEL:
        return tuple(features)
    # One of the added features is stated only by a broker that can convert topics.
    verified = [_VERIFIED_CONVERSION] if _CONVERSION in features else []
    stated = [f"{_LEVEL_PREFIX}{level:d}"] if level > LEVEL else []
    return (*features, *_BROKER_FEATURES, *verified, *stated)


def split_level(sent: Iterable[str]) -> tuple[tuple[str, ...], int]:
    """Returns a broker's own features and its level, from the features that `with_level` has built.

    A broker that lacks any feature of the previous release has the level UNSUPPORTED.
    """
    features = tuple(sent)
    if not set(features).issuperset(_BROKER_FEATURES):
        return features, ClusterLevel.UNSUPPORTED
    own, level = [], int(LEVEL)
    for name in features:
        number = name.removeprefix(_LEVEL_PREFIX)
        has_level_prefix = number != name
        if has_level_prefix and number.isascii() and number.isdecimal():
            level = int(number)
        elif name not in _BROKER_FEATURES and name != _VERIFIED_CONVERSION:
            own.append(name)
    return tuple(own), level
