"""Finds a much-updated row without reading its old versions.

While any snapshot is open, as during `pg_dump`, PostgreSQL keeps every version of a row. A lookup
by key reads them all, and so does the check of a unique index on that key. A much-updated table
therefore has a rising counter as the last column of its primary key, and the trigger `insert_once`
keeps it to one row for each key. Statements name the counter, so the index leads to the current
version.
"""

from typing import Final

MAX_COUNTER: Final = 2**63 - 1
REPLAN_RUNS: Final = 512
"""Runs after which a statement on such a table is planned again. A plan for a table of one page
reads it whole, however it has grown.
"""


def at_least(counter: str, value: str) -> str:
    """Returns SQL for `counter >= value`.

    Unlike equality, this still holds after waiting for a concurrent update of the row. It is
    written with an upper bound, which makes the planner expect few rows, and so use the index.
    """
    return f"{counter} BETWEEN {value} AND {MAX_COUNTER}"
