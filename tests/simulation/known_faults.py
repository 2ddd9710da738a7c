"""Faults of the product that the rules find, and that are not fixed yet. Tests expect each to fail, so a fix must remove its entry.

An entry only names violations after they were found. No operation or rule knows of it.
"""

import re

_LOST = "a record is lost"
_SKIPS = "a group skips a record"

# Each sign is a pattern for a violation's text, and the facts that it must have. The first fault that matches counts.
KNOWN_FAULTS = {
    "a promotion that has failed can be final": [
        ("failure wrongly.*`aquifer link promote.*not promoted", "linked"),
        (_LOST, "link promote failed", "written at the source"),
    ],
    "the old cluster moves groups after a promotion": [(_SKIPS, "skip_group_at_source")],
    "a group that was deleted at the source keeps its offsets": [
        (_SKIPS, "linked", "delete_group")
    ],
    "an interrupted promotion leaves its fence": [
        ("takes no writes.*TOPIC_AUTHORIZATION_FAILED", "link promote failed")
    ],
    "deleting a link hides records that are only at the source": [
        ("records are only at the source", "delete_link")
    ],
}


def known_as(violation):
    """Returns the name of the fault that a violation shows, or None."""
    for name, signs in KNOWN_FAULTS.items():
        for pattern, *facts in signs:
            if set(facts) <= set(violation.facts) and re.search(pattern, str(violation)):
                return name
    return None
