"""Rule 6, as functions of a cut and of what users and the operator have seen. `trial.py` applies them."""

import re
from typing import NamedTuple

from simulation.cuts.topology import role_of
from simulation.model.rules import PATHS, Problem

PATH_S, ZONE_S, FINDING_S = 10, 15, 30
"""The longest pause if a path or host is lost, the longest if a zone is, and the time that `status`
has to name either.
"""


class Work(NamedTuple):
    """What a user does. `needs` are the roles that its broker must reach."""

    needs: tuple[str, ...] = ()
    is_replicated: bool = False


def max_pause_s(cut, work):
    """Returns how long a cut may stop some work, or None if it leaves no path."""
    if not cut.leaves_path(work.needs, is_replicated=work.is_replicated):
        return None
    return ZONE_S if cut.name.startswith("zone.") else PATH_S


def judge_pause(cut, work, pause_s):
    if (bound_s := max_pause_s(cut, work)) and pause_s > bound_s:
        detail = f"{pause_s:.1f} s instead of {bound_s:g}"
        yield Problem(PATHS, "work stalls although a path exists", detail=detail)


def judge_findings(cut, findings, labels):
    """Yields a problem unless every suspect is named, and both ends of one path in one finding.

    `labels` has a pattern for each host.
    """
    texts = [f"{each['subject']} {each['cause']}" for each in findings]
    if cut.name.startswith("zone."):
        texts = [" ".join(texts)]
    patterns = [re.compile(rf"\b({labels[each]})\b", re.I) for each in cut.suspects]
    if patterns and not any(all(each.search(text) for each in patterns) for text in texts):
        yield Problem(PATHS, "status does not name the cut", detail=str(texts))


def judge_terms(cut, terms):
    """Yields the shards that have moved too often, given their terms during a cut, or those after its repair."""
    brokers = (each for each in cut.hosts if role_of(each) == "broker")
    is_one_broker = any(all(broker in pair for pair in cut.dropped) for broker in brokers)
    for shard, seen in terms.items():
        if len(seen) > (1 if is_one_broker else 2):
            symptom = "one broker deposes an owner" if is_one_broker else "ownership flaps"
            yield Problem(PATHS, symptom, detail=f"shard {shard} has had {list(seen)}")
