"""The runs of the enumeration, of the random histories and of CI's sample. A name and a seed say all about a run."""

import functools
import itertools
import random

from simulation.cluster import LAYOUTS
from simulation.cuts import topology
from simulation.families import (
    acknowledgements,
    arrivals,
    clocks,
    compactions,
    kafka,
    leftovers,
    limits,
    listeners,
    local_copies,
    promotions,
    readers,
    requests,
    safeguards,
    shards,
    sources,
)
from simulation.families import settings as changes_of_settings
from simulation.machine.terminal import INTERRUPTIONS
from simulation.operations import absent_disks, events, links, records, registry, settings, trash  # noqa: F401
from simulation.plan import ANY, LIVES_PER_RUN, Plan, in_runs
from simulation.schedules import diskless_reads, diskless_writes, replication, wal_deletion  # noqa: F401
from simulation.schedules.stage import SCHEDULES
from simulation.states import STATES

OPERATIONS, EVENTS = registry.paired(registry.OPERATIONS), registry.paired(registry.EVENTS)
_CHANGES = ("delete_records", "shorten_retention", "delete_topic", "convert")
_UNDOING = {"delete_topic": ("restore", "create_again"), "disable_tiering": ("enable_tiering",)}
_RARE_EVENTS = {
    "fill_disk": ("crash_broker", "cut_power", "replace_disk", "lose_database"),
    "run_out_of_files": ("crash_broker", "cut_power", "replace_disk", "replace_broker"),
    "roll_back_disk": ("stop_broker", "replace_disk", "roll_back_database"),
    "roll_back_disks": ("hours_pass", "stop_storage", "lose_database"),
    "broker_clock_ahead": ("crash_broker", "stop_metadata", "replace_disk"),
    "unmount_disk": ("stop_broker", "crash_broker", "replace_disk", "hours_pass"),
    "start_twin": ("stop_broker", "cut_power", "stop_metadata", "lose_database"),
}
_ROUNDS_PER_RUN = 8
_DRASTIC = ("delete_topic", "delete_link", "shorten_retention")
"""After these, a life has little left to lose, so it takes only one more step."""
_UNLINKED = [name for name, each in STATES.items() if not each.has("link")]
_IN_ZONES = [name for name, each in LAYOUTS.items() if each.has_zones]
_WITH_COMMANDS = ("replace_broker", "rebalance", "lose_database")


def can_try(name, state):
    return name in EVENTS or STATES[state].has("link") or not OPERATIONS[name].needs_link


@functools.cache
def _best_states(*names):
    """Returns the states that suit most of some operations, the first one above all."""
    suits = [OPERATIONS[each].suits for each in names]
    possible = [state for state in STATES if all(can_try(each, state) for each in names)]
    scores = {state: [STATES[state].has(each) for each in suits] for state in possible}
    best = max((sum(score), score) for score in scores.values())
    return [state for state, score in scores.items() if (sum(score), score) == best]


def _layout(states, chance):
    needs_disks = any(STATES[each].has("disks") for each in states)
    return chance.choice(["disks" if needs_disks else "stateless"] * 4 + ["mixed"])


def _scripts(chance):
    """Returns scripts that begin with each operation in each state, and have each ordered pair in a
    state that suits it.
    """
    pairs = list(itertools.product(OPERATIONS, repeat=2))
    untried = dict.fromkeys(chance.sample(pairs, len(pairs)))

    def extend(script, length):
        state, *names = script
        if len(names) < length and set(names[:-1]).isdisjoint(_DRASTIC):
            for pair in untried:
                if pair[0] == names[-1] and state in _best_states(*pair):
                    del untried[pair]
                    return extend((*script, pair[1]), length)
        return script

    scripts = [each for each in itertools.product(STATES, OPERATIONS) if can_try(each[1], each[0])]
    for length in (2, 3, 4):
        scripts = [extend(each, length) for each in chance.sample(scripts, len(scripts))]
    while untried:
        pair, _ = untried.popitem()
        scripts.append(extend((chance.choice(_best_states(*pair)), *pair), 4))
    return scripts


def _operations(chance):
    """Yields the runs of those scripts. Each has lives that need the same cluster and the same number of rounds."""
    scripts = sorted(_scripts(chance), key=len)
    for needs in itertools.product((False, True), repeat=2):
        alike = [
            e for e in scripts if (STATES[e[0]].has("disks"), STATES[e[0]].has("link")) == needs
        ]
        size = LIVES_PER_RUN // 2 if needs[1] else LIVES_PER_RUN
        for some in in_runs(alike, size):
            rounds = [()] * (len(some[-1]) - 1)
            yield Plan(layout=_layout([e[0] for e in some], chance), scripts=some, events=rounds)


def _repeats(chance):
    """Yields runs in which each command is repeated with the same arguments, after each of some
    changes and further writes. In the last, producers repeat their batches.
    """
    for needs_link in (False, True):
        changes = ("write_to_source", "delete_topic") if needs_link else _CHANGES
        scripts = [
            (chance.choice(_best_states(name)), name, change, name)
            for name, each in OPERATIONS.items()
            if each.is_interrupted and each.needs_link is needs_link
            for change in (*changes, *_UNDOING.get(name, ()))
        ]
        for some in in_runs(scripts):
            yield Plan(layout="disks", scripts=some, events=[()] * 3, repeats=True)
    changes = (None, "convert", "move_replicas")
    live = [name for name, each in STATES.items() if each.has("live")]
    rounds = [(), (), ("crash_broker",), ("stop_coordinators",), (), ("lose_database",)]
    scripts = [(state, chance.choice(changes), *["resend"] * 5) for state in live]
    yield Plan(layout="disks", scripts=scripts, events=rounds)


def _events(chance, names=EVENTS):
    """Yields a run for each event, in which it meets each state, and comes before and after each operation."""
    for name in names:
        scripts = []
        for operation in sorted(OPERATIONS, key=lambda each: len(_best_states(each))):
            suited, used = _best_states(operation), {state for state, *_ in scripts}
            scripts.append(
                (chance.choice([e for e in suited if e not in used] or suited), operation)
            )
        scripts += ((each,) for each in STATES if all(each != state for state, *_ in scripts))
        yield Plan(layout=_layout(STATES, chance), scripts=scripts, events=[(name,)] * 2)


def _rare_events(chance):
    """Yields such runs for the rare events, and others in which those come before and after the
    events that they interact with.
    """
    for names in in_runs(list(_RARE_EVENTS), 2):  # A further event leaves earlier runs as they are.
        yield from _events(chance, names)
        yield from _rare_pairs(chance, names)


def _rare_pairs(chance, names):
    for name in names:
        others = _RARE_EVENTS[name]
        rounds = [pair for other in others for pair in ((name, other), (other, name))]
        on_disks = [each for each in _UNLINKED if STATES[each].has("disks")]
        states = ("rolled", *chance.sample(on_disks, 5))
        scripts = [(state, *[ANY] * len(rounds)) for state in states]
        yield Plan(layout="disks", scripts=scripts, events=rounds)


def _event_pairs(chance):
    """Yields runs whose rounds have three events, which makes two of the ordered pairs."""
    pairs = list(itertools.product(EVENTS, repeat=2))
    untried, rounds = dict.fromkeys(chance.sample(pairs, len(pairs))), []
    while untried:
        pair, _ = untried.popitem()
        following = next((each for each in untried if each[0] == pair[1]), ())
        untried.pop(following, None)
        rounds.append((*pair, *following[1:]))
    for at in range(0, len(rounds), _ROUNDS_PER_RUN):
        some, states = rounds[at : at + _ROUNDS_PER_RUN], chance.sample(_UNLINKED, 5)
        scripts = [(state, *[ANY] * len(some)) for state in states]
        yield Plan(layout=_layout(states, chance), scripts=scripts, events=some)


def _interruptions(chance):
    cases = [
        (chance.choice(_best_states(e)), e) for e, op in OPERATIONS.items() if op.is_interrupted
    ]
    cases.sort(key=lambda each: (STATES[each[0]].has("link"), STATES[each[0]].has("disks")))
    for some in (cases[at : at + 2] for at in range(0, len(cases), 2)):
        yield Plan(layout=_layout([state for state, _ in some], chance), interrupted=some)
    for kind in INTERRUPTIONS:
        scripts, rounds = (
            [(e,) for e in chance.sample(_UNLINKED, 6)],
            [(e,) for e in _WITH_COMMANDS],
        )
        yield Plan(layout="disks", scripts=scripts, events=rounds, interruption=kind)


def _with_cuts(layout, cuts):
    on_disks = () if layout.startswith("stateless") else ("classic", "tiered", "leader_based")
    return Plan(layout=layout, scripts=[(each,) for each in ("rolled", *on_disks)], cuts=cuts)


def _cuts(chance):
    """Yields runs that have each kind of cut once.

    Its directions get different numbers of replicas, and different layouts.
    """
    cuts = []
    for kinds in map(topology.cuts_between, topology.CALLS):
        first = chance.randrange(6)
        cuts += (each[number % len(each)] for number, each in enumerate(kinds.values(), first))
    cuts += topology.OTHER_CUTS
    for number, layout in enumerate(chance.sample(_IN_ZONES, len(_IN_ZONES))):
        some = cuts[number :: len(_IN_ZONES)]
        yield _with_cuts(layout, chance.sample(some, len(some)))


def _all_cuts(chance):
    """Yields runs that have every cut in every layout."""
    kinds = (kind for pair in topology.CALLS for kind in topology.cuts_between(pair).values())
    cuts = [*itertools.chain(*kinds), *topology.OTHER_CUTS]
    for layouts in zip(_IN_ZONES[::2], _IN_ZONES[1::2], strict=True):
        chance.shuffle(cuts)
        for at in range(0, len(cuts), _ROUNDS_PER_RUN):
            yield _with_cuts(chance.choice(layouts), cuts[at : at + _ROUNDS_PER_RUN])


def _history(chance, states, rounds=10):
    """Returns a random history. It has only a few operations and events, so that those meet often."""
    layout = chance.choice(["disks", "stateless", "mixed"])
    states = [e for e in states if layout != "stateless" or not STATES[e].has("disks")]
    faults = chance.sample(list(EVENTS), 4)
    return Plan(
        layout=layout,
        scripts=[
            (state, *[ANY] * rounds) for state in chance.choices(chance.sample(states, 5), k=10)
        ],
        events=[chance.sample(faults, chance.choice([0, 0, 1, 1, 2])) for _ in range(rounds)],
        overlaps=True,
        features=("restore", *chance.sample(list(OPERATIONS), 8)),
        store_faults=chance.choice([0, 0, 0.01]),
    )


def scenario(text):
    """Reads `LAYOUT/STATE+STATE/STEP,STEP`. Every life takes each operation, and events precede the next one or a `-`.

    A layout in zones takes `LAYOUT/cuts/CUT,CUT` instead.
    """
    layout, states, steps = text.split("/")
    assert (states == "cuts") == (layout in _IN_ZONES), f"cuts go with the layouts {_IN_ZONES}"
    if states == "cuts":
        return _with_cuts(layout, steps.split(","))
    rounds, operations = [[]], []
    for name in filter(None, steps.split(",")):
        if name in registry.EVENTS:
            rounds[-1].append(name)
        else:
            assert name in registry.OPERATIONS or name == "-", f"there is no step {name}"
            operations.append(name.strip("-"))
            rounds.append([])
    scripts = [(state, *operations) for state in states.split("+")]
    return Plan(layout=layout, scripts=scripts, events=rounds if rounds[-1] else rounds[:-1])


def _sample(chance):
    """Yields CI's runs. They have every operation and event, a few cuts, and the steps of the
    enumeration that test the trash and links hardest.
    """
    plain = [name for name, each in OPERATIONS.items() if not each.needs_link]
    scripts = [
        ("merged", "delete_records"),
        ("in_wal_files", "delete_records"),
        ("compacted", "shorten_retention"),
        ("compacted",),
        ("deleted_in_wal_files",),
        ("deleted_classic", "create_again", "restore"),
        ("deleted_tiered",),
        *((chance.choice(_best_states(each)), each, *[ANY] * 14) for each in plain),
    ]
    quick = [each for each in plain if each != "lose_segment"]
    yield Plan(layout="disks", scripts=scripts, events=[()] * 15, features=quick)
    others = [each for each in chance.sample(list(EVENTS), len(EVENTS)) if each != "replace_broker"]
    rounds = [("replace_broker",), *(others[at::6] for at in range(6))]
    scripts = [(state, *[ANY] * 7) for state in chance.sample(_UNLINKED, 7)]
    scripts.append(("deleted_single_replica", "restore"))
    yield Plan(layout="disks", scripts=scripts, events=rounds, features=quick)
    scripts = [
        ("promoted", "skip_group_at_source"),
        ("promoted", "write_to_source", "delete_link"),
        ("linked", "delete_group", "promote_with_fence"),
        ("linked", "alter_link", "promote_by_force"),
        ("linked", "rehearse_promotion", "unfence"),
        ("linked", "catch_up", "promote_on_word"),
        ("linked", "promote_without_proof", None, "promote"),
    ]
    rounds, cases = [(), (), ("stop_storage",)], [("linked", "promote_with_fence")]
    yield Plan(
        layout="stateless", scripts=scripts, events=rounds, interrupted=cases, max_interruptions=8
    )
    yield scenario(f"disks/{'+'.join(['deleted_classic'] * 16)}/stop_broker,cut_power,restore")
    yield scenario("disks+dns/cuts/storage.from.store,broker.to.all-manager")
    yield scenario("stateless+zones/cuts/broker.and.broker,zone.with-clients")
    yield kafka.sample()
    yield scenario(
        "stateless/merged/forget_metadata_address,delete_records,try_server_side_encryption"
    )


_ENUMERATION = {
    "interruptions": _interruptions,
    "operations": _operations,
    "events": _events,
    "event-pairs": _event_pairs,
    "repeats": _repeats,
    "settings": changes_of_settings.plans,
    "limits": limits.plans,
    "readers": readers.plans,
    "clocks": clocks.plans,
    "local-copies": local_copies.plans,
    "requests": requests.plans,
    "safeguards": safeguards.plans,
    "listeners": listeners.plans,
    "promotions": promotions.plans,
    "acknowledgements": acknowledgements.plans,
    "arrivals": arrivals.plans,
    "sources": sources.plans,
    "shards": shards.plans,
    "compactions": compactions.plans,
    "leftovers": leftovers.plans,
    "rare-events": _rare_events,
    "kafka": kafka.plans,
    "cuts": _cuts,
}
_KINDS = _ENUMERATION | {
    "random": lambda chance: (_history(chance, STATES) for _ in range(6)),
    "all-cuts": _all_cuts,
    "sample": _sample,
}


def _schedules(prefix):
    """Returns the names and plans of the schedules whose names begin with a prefix."""
    names = [prefix] if prefix in SCHEDULES else [e for e in SCHEDULES if e.startswith(prefix)]
    if not names:
        raise ValueError(f"no schedule's name begins with {prefix!r}")
    return [(f"schedules/{name}", Plan(layout="disks", schedule=SCHEDULES[name])) for name in names]


def chosen(names, seed):
    """Returns names and plans.

    A given name is that of a run or a kind of runs, `enumeration`, `schedules`, or a scenario.
    """
    found = []
    for name in itertools.chain(
        *(_ENUMERATION if each == "enumeration" else [each] for each in names)
    ):
        if (kind := name.rstrip("0123456789").removesuffix("-")) in _KINDS:
            runs = enumerate(_KINDS[kind](random.Random(f"{kind} {seed}")))
            named = {f"{kind}-{number}": plan for number, plan in runs}
            found += named.items() if name == kind else [(name, named[name])]
        elif name.partition("/")[0] == "schedules":
            found += _schedules(name.partition("/")[2])
        else:
            found.append((name, scenario(name)))
    return found


def combinations():
    """Returns all that the enumeration is meant to reach."""
    steps = [*OPERATIONS, *EVENTS]
    interrupted = [name for name, each in OPERATIONS.items() if each.is_interrupted]
    interrupted += ["brokers drain", "brokers remove", "rebalance --apply", "metadata rebuild"]
    return [
        "a promise was read",
        leftovers.SWEPT,
        arrivals.DAMAGE_REPORTED,
        shards.SPANS_SHARDS,
        compactions.REFUSED_COMPACTION,
        compactions.REFUSED_REWRITE,
        *kafka.combinations(),
        "a share group has accepted records",
        "a read replica has served records",
        *(f"accepted {name}" for name in registry.OPERATIONS),
        *(f"event {name}" for name in registry.EVENTS),
        *(f"{name} after {state}" for state in STATES for name in steps if can_try(name, state)),
        *(f"{second} after {first}" for first in steps for second in steps),
        *(f"interrupted {name} by {kind}" for name in interrupted for kind in INTERRUPTIONS),
        *(f"cut {kind}" for pair in topology.CALLS for kind in topology.cuts_between(pair)),
        *(f"cut {name}" for name in topology.OTHER_CUTS),
    ]
