"""The setting that `aquifer status` names for a producer that falls behind."""

import pytest
from aquifer.broker.v1.broker_log_service_pb2 import ProducerBehind
from aquifer_admin.health.clients import describe_producer

WHERE = 'in the configuration of connector "shop-2".'


def described(**changes):
    fields = {"client_id": "connector-producer-shop-2-0", "client_setting": "batch.size"}
    fields |= {"window_requests": 1, "window_bytes": 12_000, "requests_per_second": 16.2}
    return describe_producer(ProducerBehind(**fields | changes), 1)


@pytest.mark.parametrize(
    ("changes", "remedy"),
    [
        ({}, f"Set producer.override.batch.size=1000000 {WHERE}"),
        (
            {"client_setting": "max.in.flight.requests.per.connection"},
            f"Set producer.override.batch.size=1000000 {WHERE}",
        ),
        ({"window_bytes": 990_000}, f"Raise producer.override.batch.size {WHERE}"),
        (
            {"client_setting": "max.request.size"},
            f"Raise producer.override.max.request.size {WHERE}",
        ),
        ({"client_id": "billing"}, "Raise the producer's batch.size."),
    ],
)
def test_a_connector_is_told_its_own_setting(changes, remedy):
    assert described(**changes).remedy == remedy


def test_the_cause_has_the_rate_unless_the_broker_is_too_old_to_tell():
    assert described().cause.endswith("That allows 16 requests a second.")
    assert described(requests_per_second=0).cause.endswith("waits for a WAL upload.")


def test_a_waiting_client_is_told_its_cost_and_the_setting_for_free_requests():
    found = described(
        client_id="faststream", waits_for_each_write=True, window_requests=2, requests_per_second=40
    )
    assert '"faststream"' in found.cause
    assert "gets 20 a second" in found.cause
    assert "263 USD a month" in found.cause
    assert "diskless.wal.puts.per.second=1000" in found.remedy


def test_a_broker_that_uploads_at_once_blames_the_store():
    found = described(waits_for_each_write=True, puts_per_second=1000)
    assert "the store and the commit are slow" in found.cause
    assert "=1000" not in found.remedy
