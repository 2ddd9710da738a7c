"""Every case of the decision to delete a log."""

import pytest
from aquifer_broker.hosting.log_fate import LogFate, fate_of_log
from aquifer_broker.hosting.partition import LogKind

REPLICA, COORDINATED, LINKED = LogKind.REPLICA, LogKind.COORDINATED, LogKind.LINKED
KEEP, REPLACE, DELETE = LogFate.KEEP, LogFate.REPLACE, LogFate.DELETE

# The held kind, the required kind, and the fate if the partition is assigned to this broker, if it
# is only demanded here, and if it is neither.
TABLE = [
    (None, REPLICA, KEEP, DELETE, DELETE),
    (None, COORDINATED, KEEP, KEEP, DELETE),
    (None, LINKED, KEEP, KEEP, DELETE),
    # The topic keeps its kind.
    (REPLICA, REPLICA, KEEP, DELETE, DELETE),
    (COORDINATED, COORDINATED, KEEP, KEEP, KEEP),
    (LINKED, LINKED, KEEP, KEEP, KEEP),
    # The topic was converted, or promoted.
    (REPLICA, COORDINATED, REPLACE, REPLACE, DELETE),
    (LINKED, COORDINATED, REPLACE, REPLACE, DELETE),
    # No operation leads here, unless the view goes back to an earlier state.
    (REPLICA, LINKED, REPLACE, REPLACE, DELETE),
    (COORDINATED, LINKED, REPLACE, REPLACE, DELETE),
    (COORDINATED, REPLICA, REPLACE, DELETE, DELETE),
    (LINKED, REPLICA, REPLACE, DELETE, DELETE),
]


@pytest.mark.parametrize(("held", "required", "if_assigned", "if_demanded", "otherwise"), TABLE)
def test_the_fate_of_a_log(held, required, if_assigned, if_demanded, otherwise):
    def fate(**flags):
        return fate_of_log(held=held, required=required, **flags)

    assert fate(is_assigned=True, is_demanded=False) is if_assigned
    assert fate(is_assigned=True, is_demanded=True) is if_assigned
    assert fate(is_assigned=False, is_demanded=True) is if_demanded
    assert fate(is_assigned=False, is_demanded=False) is otherwise
