"""Settings that contradict one another stop the start with one line."""

import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_metadata.settings import PREFIX, MetadataSettings
from aquifer_rpc.process.environment import load_settings

DEFAULT = f"{PREFIX}CLUSTER__DEFAULT_REPLICATION_FACTOR"


def test_unusable_default_fails_startup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv(DEFAULT, "3")
    monkeypatch.setenv(f"{PREFIX}CLUSTER__MAX_REPLICATION_FACTOR", "1")
    with pytest.raises(InvalidConfigurationError) as refused:
        load_settings(MetadataSettings, PREFIX)
    assert "default_replication_factor 3 is above max_replication_factor 1" in refused.value.message
    assert "set it to 1" in refused.value.message
    assert "\n" not in refused.value.message
