"""The typed settings of the broker's components agree with the definitions of their keys."""

import dataclasses
import importlib
import pkgutil
from typing import Annotated, get_type_hints

import aquifer_broker
import pytest
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.keys.broker_keys import DEFINITIONS_BY_NAME
from aquifer_broker.config.settings import keys_of
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_core.config.definitions import ConfigType

TYPES = {
    ConfigType.BOOLEAN: bool,
    ConfigType.STRING: str,
    ConfigType.CLASS: str,
    ConfigType.INT: int,
    ConfigType.LONG: int,
    ConfigType.DOUBLE: float,
    ConfigType.LIST: tuple[str, ...],
}
REQUIRED = {"node.id": "1", "aquifer.metadata.endpoints": "127.0.0.1:1"}


def settings_classes():
    for found in pkgutil.walk_packages(aquifer_broker.__path__, "aquifer_broker."):
        for value in vars(importlib.import_module(found.name)).values():
            is_own = dataclasses.is_dataclass(value) and value.__module__ == found.name
            if is_own and any("Annotated" in str(each.type) for each in dataclasses.fields(value)):
                yield value


def test_each_field_has_the_type_and_default_of_its_key():
    classes = set(settings_classes())
    assert {BrokerConfig, DisklessSettings} < classes
    for settings in classes:
        hints = get_type_hints(settings)
        defaults = {each.name: each.default for each in dataclasses.fields(settings)}
        for name, key in keys_of(settings).items():
            definition = DEFINITIONS_BY_NAME[key]
            expected = TYPES[definition.type]
            is_optional = definition.default is None and key not in REQUIRED
            assert definition.name == key
            assert hints[name] == (expected | None if is_optional else expected), key
            assert defaults[name] in (dataclasses.MISSING, definition.default), key


def test_a_component_gets_given_values_and_defaults():
    config = BrokerConfig.parse({**REQUIRED, "diskless.wal.puts.per.second": "2.5"})
    settings = config.read(DisklessSettings)
    assert (settings.puts_per_s, settings.file_bytes) == (2.5, 8 << 20)


def test_a_field_with_an_unknown_key_fails():
    @dataclasses.dataclass
    class Misspelt:
        size: Annotated[int, "diskless.wal.file.byte"]

    with pytest.raises(KeyError, match=r"diskless\.wal\.file\.byte"):
        BrokerConfig.parse(REQUIRED).read(Misspelt)
