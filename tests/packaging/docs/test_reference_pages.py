"""Every entry of the generated reference has a description."""

import importlib
import re
import sys
from typing import Any

import pytest
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.keys.broker_keys import BROKER_DEFINITIONS
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_rpc.process.environment import load_settings
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.semconv import Attribute, InstrumentKind, Metric, Span
from fixtures.deployment.members import ROOT


def _generator(name: str) -> Any:
    sys.path.insert(0, str(ROOT / "docs"))
    try:
        return importlib.import_module(f"generators.{name}")
    finally:
        sys.path.pop(0)


configuration, ranking, telemetry = map(_generator, ("configuration", "ranking", "telemetry"))


def settings_pages():
    return configuration.configuration_page() + configuration.advanced_page()


@pytest.mark.parametrize("service", configuration.SERVICES)
def test_every_setting_of_a_service_is_explained(service: str) -> None:
    settings_type, prefix = configuration.service_settings(service)
    assert prefix == f"AQUIFER_{service.upper()}_"
    found = list(configuration.variables(settings_type, prefix))
    names = [name for name, _, _ in found]
    assert len(set(names)) == len(names)
    for name, field, _ in found:
        assert field.description, name
        assert field.description.endswith("."), name


def test_every_key_of_the_broker_is_explained() -> None:
    for definition in (*BROKER_DEFINITIONS, *TOPIC_DEFINITIONS.values()):
        assert definition.doc.endswith((".", ")")), definition.name


def test_twenty_settings_come_first_and_none_of_them_is_advanced() -> None:
    page = configuration.configuration_page()
    assert re.findall(r"^\| [^`]*`([^`]+)`", page, re.M)[:20] == list(ranking.MOST_IMPORTANT)
    for name in ranking.MOST_IMPORTANT:
        assert f"\n| `{name}`" in page


@pytest.mark.parametrize("pattern", ranking.ADVANCED_NAMES)
def test_every_pattern_of_advanced_settings_has_a_row(pattern: str) -> None:
    assert re.search(rf"^\| `({pattern})`", configuration.advanced_page(), re.M)


def test_the_pages_have_every_setting_and_are_always_the_same() -> None:
    page = settings_pages()
    assert page == settings_pages()
    for key in ("AQUIFER_STORAGE_S3__BUCKET", "AQUIFER_METADATA_DATABASE__DSN"):
        assert page.count(f"\n| `{key}` |") == 1
    for definition in BROKER_DEFINITIONS:
        assert f"| `{definition.name}`" in page


@pytest.mark.parametrize("service", configuration.SERVICES)
def test_every_variable_heads_one_row_under_its_full_name(service: str) -> None:
    pages = settings_pages() + configuration.variables_page()
    listed = re.findall(rf"^\| `(AQUIFER_{service.upper()}_\w+)`", pages, re.MULTILINE)
    found = configuration.variables(*configuration.service_settings(service))
    assert sorted(listed) == sorted(name for name, _, _ in found)


def test_a_variable_of_a_required_group_is_marked_as_required() -> None:
    row = "| `AQUIFER_COORDINATOR_METADATA__ENDPOINTS` | text | must be given |"
    assert row in configuration.configuration_page()


def test_a_shared_setting_is_described_once_with_the_default_of_each_service() -> None:
    page = settings_pages()
    assert page.count("Minimum log level.") == 1
    assert "| storage: `1048576`, metadata: `4194304`, manager: `4194304`, coordinator: " in page


@pytest.mark.parametrize("service", configuration.SERVICES)
def test_the_essential_variables_of_a_service_are_accepted(service, monkeypatch) -> None:
    settings_type, prefix = configuration.service_settings(service)
    for each in configuration.ESSENTIAL[service]:
        monkeypatch.setenv(each.name, each.example)
    assert load_settings(settings_type, prefix).grpc.listen.startswith("0.0.0.0:")


def test_the_essential_keys_of_a_broker_are_accepted() -> None:
    """Those without tiering, and with it."""
    given = {}
    for process in ("broker", "broker, for tiered and diskless topics"):
        given |= {each.name: each.example for each in configuration.ESSENTIAL[process]}
        assert BrokerConfig.parse(given).unknown_keys == ()


def test_no_page_shows_a_secret() -> None:
    page = settings_pages()
    for line in page.splitlines():
        if "secret text" in line:
            assert "| for local use only |" in line or "| unset |" in line


def test_the_index_of_the_protos_names_every_service_in_its_package() -> None:
    page = (ROOT / "protos/README.md").read_text()
    for file in ROOT.glob("protos/aquifer/*/v1/*.proto"):
        for service in re.findall(r"^service (\w+)", file.read_text(), re.MULTILINE):
            assert re.search(rf"`aquifer.{file.parts[-3]}.v1` \|[^|]* {service}\b", page), service


def test_the_telemetry_page_has_every_declaration() -> None:
    page = telemetry.telemetry_page()
    for value in vars(semconv).values():
        if isinstance(value, Span | Metric):
            assert f"`{value.name}`" in page
        elif isinstance(value, Attribute):
            assert f"| `{value.key}` |" in page


@pytest.mark.parametrize(
    ("name", "unit", "kind", "expected"),
    [
        ("a.rpc.duration", "s", InstrumentKind.HISTOGRAM, "a_rpc_duration_seconds"),
        ("a.seconds_since", "s", InstrumentKind.GAUGE, "a_seconds_since"),
        ("a.copy.bytes", "By", InstrumentKind.COUNTER, "a_copy_bytes_total"),
        ("a.lag.age", "ms", InstrumentKind.GAUGE, "a_lag_age_milliseconds"),
        ("a.up", "1", InstrumentKind.GAUGE, "a_up_ratio"),
        ("a.retries", "{retry}", InstrumentKind.COUNTER, "a_retries_total"),
    ],
)
def test_names_in_prometheus_are_those_of_the_collector(
    name: str, unit: str, kind: InstrumentKind, expected: str
) -> None:
    metric = Metric(name=name, unit=unit, kind=kind, doc="")
    assert telemetry.prometheus_name(metric) == expected
