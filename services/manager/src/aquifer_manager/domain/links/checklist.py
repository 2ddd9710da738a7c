"""The checklist items that hold up the promotion of a link's topics, each with its remedy.

A link copies topics from its *source* cluster to this cluster ("here"), and a promotion makes the
copies writable. The operator can override an *acceptable* item with `--accept`.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Self

from aquifer_core.cluster_metadata.access import Acl
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.cluster_metadata.links import (
    Check,
    LinkPatterns,
    acl_text,
    copy_again_remedy,
    named,
)
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.config.withholding import IS_PROTECTED, WITHHELD_REMEDY, withheld_text
from aquifer_core.text.escaping import shell_arguments, shell_word, shortened

_MAX_ITEMS_PER_KIND: Final = 10
_MAX_PATTERN_CHARS: Final = 500


class Item(NamedTuple):
    """An open item. `is_passing` says that it ends by itself."""

    kind: Check
    text: str
    remedy: str
    is_passing: bool = False

    @classmethod
    def of_failure(cls, message: str, kind: Check = Check.LINK) -> Self:
        """Makes an item of an error's message, which may end with its remedy."""
        text, _, remedy = message.partition("; ")
        return cls(kind, text, remedy or "if that lasts, see `aquifer status`")

    def about(self, topic: str) -> Self:
        """The same item, with the name of its topic."""
        return self._replace(text=f"{topic}: {self.text}")

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}"


def passing(text: str) -> Item:
    """An item about records that only takes time."""
    return Item(Check.RECORDS, text, "wait", is_passing=True)


def conflict_remedy(topic: str) -> str:
    """What to do about a copy that its source does not continue."""
    return (
        f"to copy it again, run `aquifer topics delete {shell_arguments(topic)}`; to keep the "
        "copy, promote it with --force"
    )


def later_start(topic: str, number: int, copy: SourceRange, source_start: int) -> Item | None:
    """The item for a copy that starts after its source."""
    if copy.start_offset <= source_start:
        return None
    text = f"starts at offset {copy.start_offset} here, and at {source_start} at the source"
    return Item(Check.RECORDS, f"partition {number} {text}", conflict_remedy(topic))


def lost_here(topic: str, number: int, copy: SourceRange, source_start: int) -> Item | None:
    """Returns an item if partition `number` of a copy has lost offsets that the source still has.

    A gap that the operator has accepted counts too. Accepting it lets consumers go on, and does not
    give up the source's records.
    """
    for gap in copy.gaps:
        if lost := range(max(gap.start_offset, source_start), gap.end_offset):
            text = f"has lost the offsets {offsets_text(lost)} here, which the source still has"
            remedy = f"{copy_again_remedy(topic)}; to keep the copy, promote it with --force"
            return Item(Check.RECORDS, f"partition {number} {text}", remedy)
    return None


def audited_loss(topic: str, cause: str) -> Item:
    """The item for a copy of which the audit cannot find or read records."""
    remedy = f"see `aquifer scrub {shell_arguments(topic)}`"
    return Item(Check.RECORDS, cause.partition("; ")[0], remedy)


def open_transaction(number: int, offset: int) -> Item:
    """The item for a partition whose last stable offset is below its end."""
    text = f"partition {number} has an open transaction at the source, from offset {offset}"
    return Item(Check.TRANSACTIONS, text, "let it end")


def left_out_groups(link: str, groups: Collection[str]) -> list[Item]:
    """The item for groups that have offsets in the topics, and that the link's pattern does not match."""
    alter = shell_arguments(link, options="--groups PATTERN")
    remedy = f"include them with `aquifer link alter {alter}`"
    return _items(
        Check.GROUPS, "these groups have offsets at the source, and are left out", groups, remedy
    )


def unasked_groups(groups: Collection[str]) -> list[Item]:
    """The item for groups whose first offsets an open transaction may hide, because there are too many to ask for."""
    what = "there are too many groups and partitions to ask whether these groups are about to commit a first offset"
    remedy = (
        "let all transactions end and grant the link's user Describe on all transactional ids, "
        "promote fewer topics at a time"
    )
    return _items(Check.GROUPS, what, groups, remedy)


def active_groups(groups: Collection[str]) -> list[Item]:
    """The item for groups that would process the same records on both sides."""
    return _items(
        Check.MEMBERS, "these groups still have members at the source", groups, "stop them"
    )


def committing_groups(groups: Collection[str]) -> list[Item]:
    """The item for groups whose consumers may be running without having joined them."""
    what = "these groups have just committed offsets at the source"
    return _items(Check.MEMBERS, what, groups, "stop their consumers")


def needed_topics(
    link: str, pattern: str, patterns: LinkPatterns, needed: Mapping[str, str]
) -> list[Item]:
    """Returns the items for topics that would stay behind although a moved client uses them.

    The remedy is to promote such a topic too or, if the link does not copy it, to widen the link.

    Args:
        link: The link's name.
        pattern: The text of the link's topic pattern.
        patterns: The link's compiled patterns.
        needed: For each such topic, a description of one client that uses it.
    """
    # The topics, by their client and by whether the link copies them.
    by_client: dict[tuple[str, bool], list[str]] = {}
    for topic, client in needed.items():
        by_client.setdefault((client, patterns.has_topic(topic)), []).append(topic)
    unlinked_names = sorted(
        topic.replace(".", r"\.") for topic in needed if not patterns.has_topic(topic)
    )
    wider_pattern = "|".join([pattern, *unlinked_names])
    is_short = len(wider_pattern) < _MAX_PATTERN_CHARS
    options = f"--topics {shell_word(wider_pattern) if is_short else 'PATTERN'}"
    if any(map(patterns.excludes, needed)):
        options += " --exclude PATTERN"
    widen_remedy = f"add them with `aquifer link alter {shell_arguments(link, options=options)}`"
    items = []
    for (client, is_linked), topics in by_client.items():
        what = f"{shortened(client, 200)} also uses these topics, which would stay behind"
        items += _items(
            Check.TOPICS, what, topics, "promote them too" if is_linked else widen_remedy
        )
    return items


def unseen_clients(applications: Collection[str], topics: Collection[str]) -> list[Item]:
    """The items for Streams applications whose topics the source may hide, and for topics whose
    producers it has not listed.
    """
    what = "the link's user may not see the internal topics of these Streams applications"
    unlisted = "the source has not said which producers write to these topics"
    return [
        *_items(Check.TOPICS, what, applications, "grant it Read and DescribeConfigs on them"),
        *_items(Check.TOPICS, unlisted, topics, "check its brokers"),
    ]


def setting_items(
    of_brokers: Iterable[str],
    of_groups: Collection[str],
    streams: Collection[str],
    unwritable: Collection[str],
) -> list[Item]:
    """Returns the items for settings of this cluster that would break the moved clients.

    Args:
        of_brokers: Texts on the broker settings that are stricter here.
        of_groups: The group configs that differ here.
        streams: The groups of the type `streams`, which this cluster lacks.
        unwritable: The topics that an ACL here lets nobody write to.
    """
    group_remedy = (
        "set them here with `kafka-configs.sh --alter --group GROUP --add-config KEY=VALUE`"
    )
    streams_text = "these applications use group.protocol=streams, which this cluster lacks"
    streams_remedy = (
        "start them here with group.protocol=classic, and promote with --accept configs"
    )
    acl_text_start = "an ACL here denies everyone to write to"
    acl_remedy = (
        "promote with --accept acls, and unless they are to stay read-only, then remove it here "
        "with `aquifer acls delete`"
    )
    return [
        *(Item(Check.ACLS, text, acl_remedy) for text in named(acl_text_start, unwritable)),
        *(
            _acceptable(Check.SETTINGS, text, "change it on the brokers here")
            for text in of_brokers
        ),
        *_items(Check.CONFIGS, "these group configs differ here", of_groups, group_remedy),
        *(Item(Check.CONFIGS, text, streams_remedy) for text in named(streams_text, streams)),
    ]


def running_producers(partitions: Collection[str]) -> list[Item]:
    """The item for records that have reached the source after its producers were said to be stopped or fenced."""
    what = "a producer has written to the source since the promotion began, in"
    remedy = "stop it, also if it is a super user, whom no fence binds, and repeat the command"
    return [Item(Check.PRODUCERS, text, remedy) for text in named(what, partitions)]


def withheld_acls(link: str, first: Sequence[Acl], count: int) -> list[Item]:
    """Returns an item for the ACLs that the link has not applied, because they affect other topics.

    `count` is the number of such ACLs, and `first` are the ones to name.
    """
    if not count:
        return []
    more = f", and {count - len(first):,} more" if count > len(first) else ""
    text = (
        "these ACLs are withheld, because they would also affect other topics here: "
        f"{', '.join(map(acl_text, first))}{more}"
    )
    alter = shell_arguments(link, options="--shared-access")
    return [
        _acceptable(
            Check.ACLS, text, f"apply them with `aquifer link alter {alter}`, create narrower ones"
        )
    ]


def withheld_records(broker_ids: Collection[int], protected: Collection[str]) -> list[Item]:
    """The item for protected topics that no client could read after the move."""
    if not (broker_ids and protected):
        return []
    return [
        Item(Check.PROTECTION, withheld_text(broker_ids, protected, IS_PROTECTED), WITHHELD_REMEDY)
    ]


def unread_acls(cause: str) -> Item:
    """The item for a source that cannot list its ACLs."""
    text = f"the source's ACLs cannot be read ({cause.partition('; ')[0]})"
    return _acceptable(Check.ACLS, text, "create the ACLs of its clients here")


def open_source(cause: str) -> Item:
    """The item for a source whose clients need no ACL, if this cluster's do."""
    text = f"the source {cause}, and this cluster denies clients without an ACL"
    return _acceptable(Check.EVERYONE, text, "create ACLs for them with `aquifer acls create`")


def unknown_configs(keys_by_topic: Mapping[str, Iterable[str]]) -> list[Item]:
    """The item for the topics' configs that this cluster lacks."""
    keys = {f"{key} of {topic}" for topic, keys in keys_by_topic.items() for key in keys}
    return _items(
        Check.CONFIGS, "these configs will have no effect here", keys, "remove them at the source"
    )


def expiring_offsets(counts: Mapping[str, int]) -> list[Item]:
    """The item for offsets that are past their retention. The source keeps them because its segments end elsewhere."""
    texts = [f"{count:,} of {topic}" for topic, count in counts.items()]
    what = "retention will delete offsets here at once that the source still has"
    return _items(Check.RETENTION, what, texts, "raise the retention at the source")


def shortlist(items: Iterable[Item], accepted: Collection[str] = ()) -> list[Item]:
    """Returns the first few distinct items of each kind, in the order of the kinds.

    The kinds in `accepted` are left out. If a kind has more items, one further item counts them.
    """
    by_kind: dict[Check, dict[Item, None]] = {kind: {} for kind in Check if kind not in accepted}
    for item in items:
        if item.kind in by_kind:
            by_kind[item.kind][item] = None
    listed = []
    for kind, of_kind in by_kind.items():
        # What needs an operator goes first.
        ordered = sorted(of_kind, key=lambda item: item.is_passing)
        listed += ordered[:_MAX_ITEMS_PER_KIND]
        if rest := ordered[_MAX_ITEMS_PER_KIND:]:
            text = f"{len(rest):,} more items are of this kind"
            listed.append(Item(kind, text, "see the topics' notes", rest[0].is_passing))
    return listed


def left_behind(topic: str, copied_ends: Sequence[int], source: Sequence[range]) -> tuple[int, str]:
    """Returns the number of offsets that only the source has, and a clause that names them.

    For each partition of a promoted topic, `copied_ends` has the end of the copied offsets, and
    `source` has the source's offsets. The source may have more partitions than `copied_ends`, and
    nothing was copied of those.
    """
    ends = [*copied_ends, *[0] * (len(source) - len(copied_ends))]
    missing = {
        number: range(end, offsets.stop)
        for number, (end, offsets) in enumerate(zip(ends, source, strict=False))
        if offsets.stop > end
    }
    texts = [f"{offsets_text(offsets)} of {topic}-{number}" for number, offsets in missing.items()]
    # `named` returns one text, "offsets: ...", or none. The clause is that text without its colon.
    clause = "".join(named("offsets", texts)).replace(":", "", 1)
    return sum(map(len, missing.values())), clause


def _items(kind: Check, what: str, names: Collection[str], remedy: str) -> list[Item]:
    return [_acceptable(kind, text, remedy) for text in named(what, names)]


def _acceptable(kind: Check, text: str, remedy: str) -> Item:
    return Item(kind, text, f"{remedy}, or promote with --accept {kind}")
