"""Validation of topic configs, and handling of invalid stored ones."""

import pytest
from aquifer_broker.config.config_text import config_text
from aquifer_broker.config.topic_config import effective_log_config, validate_topic_configs
from aquifer_broker.log.config import LogConfig, parse_log_config
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.errors import InvalidConfigurationError

TIERED = {"remote.storage.enable": "true"}


def validate(configs: dict[str, str | None], before: dict[str, str] | None = None) -> LogConfig:
    return validate_topic_configs(
        configs, defaults=LogConfig(), remote_storage_available=True, before=before
    )


def refusal(configs: dict[str, str | None], before: dict[str, str] | None = None) -> str:
    with pytest.raises(InvalidConfigurationError) as caught:
        validate(configs, before)
    return caught.value.message


@pytest.mark.parametrize("policy", ["compact", "delete,compact"])
def test_a_compacted_topic_cannot_be_tiered(policy: str) -> None:
    """SR-12."""
    message = refusal({**TIERED, "cleanup.policy": policy})
    assert "compacted topics are not supported with remote storage" in message


def test_a_stored_topic_that_is_compacted_and_tiered_is_treated_as_not_tiered() -> None:
    """SR-12."""
    config = effective_log_config({**TIERED, "cleanup.policy": "compact"}, LogConfig())
    assert config.compact
    assert not config.remote_storage_enable


def test_a_stored_value_that_cannot_be_read_is_ignored() -> None:
    config = effective_log_config({"retention.ms": "soon", "segment.ms": "5"}, LogConfig())
    assert (config.retention_ms, config.segment_ms) == (LogConfig().retention_ms, 5)


def test_disabled_copying_forbids_shorter_local_retention() -> None:
    """SR-12: every refusal reaches the client as INVALID_CONFIG (KIP-405)."""
    paused = {**TIERED, "remote.log.copy.disable": "true"}
    validate(dict(paused))
    validate({**paused, "local.retention.ms": "5", "retention.ms": "5"})
    message = refusal({**paused, "local.retention.ms": "4", "retention.ms": "5"})
    assert "must be -2 or equal to retention.ms (5)" in message


def test_disabling_tiering_requires_deleting_remote_data() -> None:
    before = TIERED
    assert "remote.log.delete.on.disable=true" in refusal(
        {"remote.storage.enable": "false"}, before
    )
    assert "remote.log.delete.on.disable=true" in refusal({}, before)
    validate({"remote.log.delete.on.disable": "true"}, before)


def test_internal_and_throttling_keys_of_kafkas_tools_pass() -> None:
    validate({"leader.replication.throttled.replicas": "*", "internal.segment.bytes": "14"})


def test_log_config_defaults_match_the_table():
    defaults = {key: config_text(each.default) for key, each in TOPIC_DEFINITIONS.items()}
    assert validate(defaults) == LogConfig()


def test_internal_segment_bytes_overrides_segment_bytes():
    assert (
        parse_log_config({"internal.segment.bytes": "99", "segment.bytes": "500"}).segment_bytes
        == 99
    )


def test_local_retention_is_compared_with_the_broker_default():
    assert "must not exceed retention.ms (604800000)" in refusal(
        {**TIERED, "local.retention.ms": "-1"}
    )


def test_tiering_requires_remote_storage_on_the_broker():
    with pytest.raises(InvalidConfigurationError, match="tiered storage is off"):
        validate_topic_configs(TIERED, defaults=LogConfig(), remote_storage_available=False)


def test_remote_retention_beyond_32_bits_is_capped():
    assert (
        validate({"remote.log.retention.minutes": str(2**63 - 1)}).remote_log_retention_minutes
        == 2**31 - 1
    )


@pytest.mark.parametrize("configs", [TIERED, {"diskless.enable": "true"}])
@pytest.mark.parametrize(("default", "keeps"), [("compact", True), ("compact,delete", False)])
def test_a_tiered_topic_under_a_compacting_default_expires_only_if_that_does(
    configs, default, keeps
):
    config = effective_log_config(configs, parse_log_config({"cleanup.policy": default}))
    assert config.copied_to_remote
    assert config.aquifer_expiration_paused == keeps


@pytest.mark.parametrize(
    ("key", "keeps"), [("cleanup.policy", True), ("retention.ms", True), ("segment.ms", False)]
)
def test_an_unreadable_retention_setting_deletes_nothing(key, keeps):
    assert effective_log_config({key: "other"}, LogConfig()).aquifer_expiration_paused == keeps
