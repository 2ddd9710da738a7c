"""Decides which of a source cluster's ACLs and quotas a link may apply to this cluster.

A link must change nothing for the clients of *other topics*: those that it does not copy, because
they are already promoted or do not come from its source. A change that would affect those clients
is *withheld*.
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
        """Groups this cluster's topics by their relation to the link.

        Args:
            copying: The topics that the link copies.
            promoted: The topics that have moved here from the link's source.
            foreign: The topics that do not come from that source.
            copies_shared: The operator also wants the ACLs and quotas that are not about topics,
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
        """Returns the ACLs to add and the ACLs to remove, and records what is withheld.

        A source ACL that would affect other topics is withheld. If it is a topic ACL, each copied
        topic that it covers gets a literal ACL instead. Any other kind has no substitute, and is
        recorded in `missing`.

        An ACL that the source has dropped stays if clients of promoted topics may need it.
        Operators often revoke such clients' access at the source only to keep them off the source.

        Args:
            wanted: The source's ACLs.
            present: This cluster's ACLs.
            own: The ACLs that the link has added. No others are removed.
        """
        to_have: set[Acl] = set()
        for entry in wanted:
            if entry in present or not self._affects_other_topics(entry):
                to_have.add(entry)
            else:
                self.withheld.add(_resource_text(entry))
                if entry.resource_type != ResourceType.TOPIC:
                    self.missing.add(entry)
                to_have.update(
                    entry._replace(resource_name=name, pattern_type=PatternType.LITERAL.value)
                    for name in _covered_topics(entry, self._copying)
                )
        needed_by_promoted = {entry for entry in own - to_have if self._serves_promoted(entry)}
        self.withheld.update(map(_resource_text, needed_by_promoted))
        return to_have - present, set(own - to_have - needed_by_promoted)

    def quota_changes(
        self,
        wanted: Mapping[QuotaKey, float],
        present: Mapping[QuotaKey, float],
        own: Collection[QuotaKey],
    ) -> dict[QuotaKey, float | None]:
        """Returns the quotas to change, each with its new rate, or with None to remove it.

        A change is withheld if it may affect clients of other topics: any change once a topic is
        promoted, and a new default quota while there are other topics. With `copies_shared`, new
        quotas are never withheld.

        Args:
            wanted: The source's quotas.
            present: This cluster's quotas.
            own: The quotas that the link has set. Those that an operator has set never change.
        """
        changes: dict[QuotaKey, float | None] = {}
        for key in {*own, *(wanted.keys() - present.keys())}:
            if wanted.get(key) == present.get(key):
                continue
            name = key.user or key.client_id  # A default quota has neither.
            is_new = key not in own
            is_new_default = is_new and not name
            may_affect_others = bool(self.promoted) or (is_new_default and bool(self._others))
            is_wanted_anyway = is_new and self._copies_shared
            if may_affect_others and not is_wanted_anyway:
                self.withheld.add(f"quota of {name}" if name else "default quota")
            else:
                changes[key] = wanted.get(key)
        return changes

    def _affects_other_topics(self, entry: Acl) -> bool:
        """Returns whether adding an ACL could affect the clients of other topics.

        With `copies_shared`, only topic ACLs count.
        """
        if entry.resource_type == ResourceType.TOPIC:
            return any(_covered_topics(entry, self._others))
        if self._copies_shared:
            return False
        if entry.resource_type == ResourceType.CLUSTER or _is_wildcard(entry):
            return bool(self._others)
        # The clients of promoted topics may use a named resource, such as a group. A DENY could
        # lock them out, while an ALLOW takes nothing from them.
        return bool(self.promoted) and entry.permission_type == Permission.DENY

    def _serves_promoted(self, entry: Acl) -> bool:
        """Returns whether the clients of promoted topics may depend on an ACL."""
        if entry.resource_type == ResourceType.TOPIC:
            return any(_covered_topics(entry, self.promoted))
        return bool(self.promoted)


def _is_wildcard(entry: Acl) -> bool:
    return (entry.resource_name, entry.pattern_type) == (WILDCARD, PatternType.LITERAL)


def _covered_topics(entry: Acl, names: Sequence[str]) -> Iterator[str]:
    """Yields the topics among `names`, which must be sorted, that an ACL applies to."""
    if entry.resource_type != ResourceType.TOPIC:
        return
    # The wildcard is treated as an empty prefix. All matches are adjacent in the sorted names.
    name = "" if _is_wildcard(entry) else entry.resource_name
    from_name_on = (names[index] for index in range(bisect_left(names, name), len(names)))
    if entry.pattern_type == PatternType.LITERAL and name:
        yield from takewhile(name.__eq__, from_name_on)
    else:
        yield from takewhile(lambda other: other.startswith(name), from_name_on)


def _resource_text(entry: Acl) -> str:
    kind = ResourceType(entry.resource_type)
    if kind is ResourceType.CLUSTER:
        return "the cluster"
    suffix = WILDCARD if entry.pattern_type == PatternType.PREFIXED else ""
    return f"{kind.name.lower().replace('_', ' ')} {entry.resource_name}{suffix}"
