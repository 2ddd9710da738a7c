"""Registers the fixture plugins; fixtures themselves live in tests/fixtures."""

from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

_FIXTURES = Path(__file__).parent / "fixtures"

pytest_plugins = [
    ".".join(path.relative_to(_FIXTURES.parent).with_suffix("").parts)
    for path in sorted(_FIXTURES.rglob("*.py"))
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

# All at once, before the first is imported: fixture modules may import each other.
pytest.register_assert_rewrite(*pytest_plugins)
