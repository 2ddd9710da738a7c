"""The seeded choices of a run. A step is drawn among those that apply to the topic's state, so timing also shapes a history."""

from collections.abc import Callable
from typing import NamedTuple

from history.operations.lives import events, steps, trash
from history.operations.lives.topic import CONVERT, TIERED


class Choice(NamedTuple):
    step: Callable
    weight: int
    applies: Callable = lambda _: True


def _is_on_disks(topic):
    return not (topic.is_coordinated or topic.is_converting)


def _is_classic(topic):
    return _is_on_disks(topic) and not topic.configs.keys() & {
        "diskless.enable",
        "aquifer.diskless.used",
    }


def _may_be_deleted(topic):
    return topic.site.has_trash and (not topic.transaction or topic.transaction.done())


_STEPS = (
    Choice(steps.convert, 8, _is_on_disks),
    Choice(steps.cancel_conversion, 7, lambda topic: topic.is_converting),
    Choice(steps.change_policy, 4),
    Choice(steps.change_setting, 1),
    Choice(steps.start_tiering, 2, lambda topic: _is_classic(topic) and topic.policy == "delete"),
    Choice(steps.leave_tiering, 8, lambda topic: _is_classic(topic) and topic.is_tiered),
    Choice(steps.delete_records, 3),
    Choice(steps.expire, 1, lambda topic: "delete" in topic.policy),
    Choice(steps.lose_object, 2, lambda topic: topic.is_tiered),
    Choice(steps.lose_object, 5, lambda topic: topic.is_tiered and _is_on_disks(topic)),
    Choice(steps.transact, 1),
    Choice(steps.trickle, 2),
    Choice(steps.read, 2),
    Choice(trash.delete_and_restore, 2, _may_be_deleted),
)
_FAULTS = (events.stop_a_broker, events.crash_in_turn, events.replace_disk, events.crash_manager)
_DISASTERS = (
    events.no_disaster,
    events.lose_database,
    events.lose_database_ahead_of_bucket,
    events.lose_database_ahead_of_bucket,
    events.lose_region,
)
KINDS = tuple(
    dict.fromkeys(
        each.__name__
        for each in (*(each.step for each in _STEPS), *_FAULTS, *_DISASTERS, trash.restore_segments)
    )
)

_BRISK = {
    "min.cleanable.dirty.ratio": "0.01",
    "max.compaction.lag.ms": "2000",
    "delete.retention.ms": "1000",
    "file.delete.delay.ms": "1000",
}
_COMPACT = {"cleanup.policy": "compact"}
_ON_DISKS = (
    {},
    _COMPACT,
    _COMPACT,
    {"cleanup.policy": "compact,delete"},
    {TIERED: "true"},
    {TIERED: "true"},
    {TIERED: "true"} | steps.COLD,
    {"diskless.enable": "true"},
    {"diskless.enable": "true"},
)
_COORDINATED = (CONVERT, CONVERT | _COMPACT)


def random_topic(rng, disks):
    """The partition count, replicas and settings of a new topic."""
    kind = rng.choice(_ON_DISKS * bool(disks) + _COORDINATED)
    rolls = rng.choice(({"segment.ms": "500"}, {"segment.ms": "500"}, {"segment.bytes": "2048"}))
    replicas = (
        () if "diskless.mode" in kind else tuple(rng.sample(disks, rng.randint(1, len(disks))))
    )
    return rng.choice((1, 1, 2)), replicas, _BRISK | rolls | kind


def random_step(topic, rng, kinds):
    """None if no step applies."""
    choices = [each for each in _STEPS if each.step.__name__ in kinds and each.applies(topic)]
    return rng.choices(choices, [each.weight for each in choices])[0].step if choices else None


def random_events(rng, kinds):
    """A fault, or None, and a disaster for each round. They are dealt like cards, so that a short run has every kind."""
    if unknown := set(kinds) - set(KINDS):
        raise ValueError(f"unknown operations {sorted(unknown)}; choose from {', '.join(KINDS)}")

    def dealt(cards, blank):
        cards = [each if each and each.__name__ in kinds else blank for each in cards]
        while True:
            yield from rng.sample(cards, len(cards))

    return zip(dealt((*_FAULTS, None), None), dealt(_DISASTERS, events.no_disaster), strict=True)
