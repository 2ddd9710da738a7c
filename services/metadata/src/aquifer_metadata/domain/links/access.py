"""Decides which of a source's ACLs and quotas a link may apply, so that nothing changes for the
clients of other topics.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from itertools import takewhile

from aquifer_core.cluster_metadata.access import (
    WILDCARD,
    Acl,
    PatternType,
    Permission,
    ResourceType,
)
from aquifer_core.cluster_metadata.quotas import QuotaKey


class AccessScope:
    """The topics of this cluster, as one link sees them.

    Attributes:
        withheld: What the planned changes leave different from the source, such as `topic orders`.
        missing: The withheld ACLs that have no substitute for the link's topics.
    """

    def __init__(
        self,
        *,
        copying: Iterable[str],
        promoted: Iterable[str],
        foreign: Iterable[str],
        copies_shared: bool = False,
    ) -> None:
        """`copying` are the link's.

        `promoted` have moved from its source, and `foreign` do not come from there.

        With `copies_shared`, the operator also wants the ACLs and quotas that are not about topics,
        whichever clients they affect.
        """
        self.missing: set[Acl] = set()
        self._copies_shared = copies_shared
        self.withheld: set[str] = set()
        self._copying = sorted(copying)
        self.promoted = sorted(promoted)
        self._others = sorted({*self.promoted, *foreign})

    def acl_changes(
        self, wanted: Iterable[Acl], present: Set[Acl], own: Set[Acl]
    ) -> tuple[set[Acl], set[Acl]]:
        """Returns the ACLs to add and to remove. `own` are those that the link has added.

        Clients that have moved keep what they have, because their access is often revoked at the
        source to keep them away from it.
        """
        kept: set[Acl] = set()
        for entry in wanted:
            if entry in present or not self._reaches_others(entry):
                kept.add(entry)
            else:
                self.withheld.add(_resource(entry))
                if entry.resource_type != ResourceType.TOPIC:
                    self.missing.add(entry)
                kept.update(
                    entry._replace(resource_name=name, pattern_type=PatternType.LITERAL.value)
                    for name in _covered(entry, self._copying)
                )
        needed = {entry for entry in own - kept if self._serves_promoted(entry)}
        self.withheld.update(map(_resource, needed))
        return kept - present, set(own - kept - needed)

    def quota_changes(
        self,
        wanted: Mapping[QuotaKey, float],
        present: Mapping[QuotaKey, float],
        own: Collection[QuotaKey],
    ) -> dict[QuotaKey, float | None]:
        """Returns the new rates, or None to remove one.

        `own` are the quotas that the link has set; an operator's stay.
        """
        changes: dict[QuotaKey, float | None] = {}
        for key in {*own, *(wanted.keys() - present.keys())}:
            if wanted.get(key) == present.get(key):
                continue
            name = key.user or key.client_id
            is_shared = self.promoted or (self._others and not name and key not in own)
            if is_shared and not (self._copies_shared and key not in own):
                self.withheld.add(f"quota of {name}" if name else "default quota")
            else:
                changes[key] = wanted.get(key)
        return changes

    def _reaches_others(self, entry: Acl) -> bool:
        if entry.resource_type == ResourceType.TOPIC:
            return any(_covered(entry, self._others))
        if self._copies_shared:
            return False
        if entry.resource_type == ResourceType.CLUSTER or _is_wildcard(entry):
            return bool(self._others)
        return bool(self.promoted) and entry.permission_type == Permission.DENY

    def _serves_promoted(self, entry: Acl) -> bool:
        if entry.resource_type == ResourceType.TOPIC:
            return any(_covered(entry, self.promoted))
        return bool(self.promoted)


def _is_wildcard(entry: Acl) -> bool:
    return (entry.resource_name, entry.pattern_type) == (WILDCARD, PatternType.LITERAL)


def _covered(entry: Acl, names: Sequence[str]) -> Iterator[str]:
    """Yields the topics that an ACL applies to, given their sorted names."""
    if entry.resource_type != ResourceType.TOPIC:
        return
    name = "" if _is_wildcard(entry) else entry.resource_name
    later = (names[index] for index in range(bisect_left(names, name), len(names)))
    if entry.pattern_type == PatternType.LITERAL and name:
        yield from takewhile(name.__eq__, later)
    else:
        yield from takewhile(lambda other: other.startswith(name), later)


def _resource(entry: Acl) -> str:
    kind = ResourceType(entry.resource_type)
    if kind is ResourceType.CLUSTER:
        return "the cluster"
    suffix = WILDCARD if entry.pattern_type == PatternType.PREFIXED else ""
    return f"{kind.name.lower().replace('_', ' ')} {entry.resource_name}{suffix}"
