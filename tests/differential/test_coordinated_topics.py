"""Scenarios of other modules again, with coordinated topics on the broker node's side."""

import pytest
from differential import test_records, test_transactions
from fixtures.apache_kafka.sequences.log import CoordinatedLog

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group("differential")]


@pytest.fixture(autouse=True)
def _coordinated(probes):
    for probe in probes:
        probe.name = f"coordinated-{probe.name}"
    probes[1].topic_configs |= CoordinatedLog.node_configs


test_batch_validation = test_records.test_batch_validation
test_request_errors = test_records.test_request_errors
test_transaction_lifecycle = test_transactions.test_transaction_lifecycle
test_fencing_and_invalid_requests = test_transactions.test_fencing_and_invalid_requests


async def test_random_traffic(compare):
    await test_records.test_random_traffic(compare, "producer")
