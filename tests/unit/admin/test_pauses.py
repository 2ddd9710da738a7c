"""A pause succeeds only if it survives a restart."""

import pytest
from aquifer_admin.commands.pauses import _report
from aquifer_admin.segments.pauses import Switched


@pytest.mark.parametrize(
    ("paused", "durable", "code"), [(True, True, 0), (True, False, 1), (False, False, 0)]
)
def test_the_exit_code(paused, durable, code):
    switched = Switched(paused=paused, durable=durable, partitions=[], unreached=[])
    assert _report("orders", None, switched).exit_code == code
