"""A port stays reserved while its process is starting or down."""

import random

from aquifer_standalone.ports import hold_port


def test_a_released_port_is_not_drawn_again():
    state = random.getstate()
    first = hold_port()
    first.release()
    random.setstate(state)
    with hold_port() as second:
        assert second.number != first.number
