"""Requests for features of Kafka that the broker lacks are refused with the reason."""

from aquifer_broker.protocol.versions import ApiKey
from fixtures.kafka_wire import KafkaWire
from kio.schema.errors import ErrorCode

CLIENT_METRICS, GROUP = 16, 32


async def test_configs_of_a_missing_feature_are_refused_by_its_name(broker):
    resources = [
        {
            "resource_type": kind,
            "resource_name": "name",
            "configs": [{"name": key, "value": "1000", "config_operation": 0}],
        }
        for kind, key in ((CLIENT_METRICS, "interval.ms"), (GROUP, "streams.session.timeout.ms"))
    ]
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        request = {"resources": resources, "validate_only": False}
        metrics, streams = (await wire.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request)).responses
    assert metrics.error_code is ErrorCode.invalid_request
    assert "client metrics subscriptions (KIP-714) are not supported" in metrics.error_message
    assert streams.error_code is ErrorCode.invalid_config
    assert "group.protocol=classic" in streams.error_message
