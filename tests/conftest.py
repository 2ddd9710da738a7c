"""Registers the plugins that every test needs. Fixtures are in tests/fixtures, and load when a test names them."""

from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

_RUNNER = Path(__file__).parent / "fixtures/runner"

pytest.register_assert_rewrite("fixtures", "hosts")
pytest_plugins = [
    *(f"fixtures.runner.{path.stem}" for path in sorted(_RUNNER.glob("*.py"))),
    "fixtures.forking.processes",
]

# An example's duration depends on the machine's load.
settings.register_profile(
    "any machine",
    settings(),
    deadline=None,
    derandomize=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("any machine")
