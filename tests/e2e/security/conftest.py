"""One secure stack for the xdist group `security`."""

from dataclasses import replace

import pytest
from fixtures.runner.scheduling import group_fixture
from fixtures.stack.suite import quick_settings, running_suite


@group_fixture
def secure_suite(tmp_path_factory):
    """Two brokers and the services as `aquifer-standalone up --secure` runs them, traced."""
    settings = quick_settings(
        tmp_path_factory.mktemp("secure"),
        brokers=2,
        coordinators=1,
        metadata={"AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "4000"},
        manager={"AQUIFER_MANAGER_WAL_INTERVAL_MS": "500"},
        # The audit log must not depend on the level.
        storage={"AQUIFER_STORAGE_LOG__LEVEL": "error", "AQUIFER_STORAGE_LOG__FORMAT": "json"},
        broker={"default.replication.factor": "2"},
    )
    with running_suite(replace(settings, secure=True), traced=True) as suite:
        yield suite


@pytest.fixture(scope="module")
def secure_stack(secure_suite):
    return secure_suite.stack
