"""The current release of every client goes through the events on stateless brokers, all at once."""

import pytest
from matrix.libraries import current_libraries
from matrix.run import EVENTS, assert_no_client_notices

# The soak test has it. To clients it is a kill whose address soon responds again.
LEFT_OUT = {"crash"}


@pytest.mark.wide
@pytest.mark.alone
@pytest.mark.timeout(1200)
async def test_no_client_notices_that_brokers_come_and_go(tmp_path):
    events = [each for each in EVENTS if each not in LEFT_OUT]
    await assert_no_client_notices(await current_libraries(), tmp_path, events)
