"""The variables that Kubernetes sets for Services share our prefixes, but are not misspelt settings."""

import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.process.environment import refuse_unknown_variables
from aquifer_rpc.settings import ServiceSettings

PREFIX = "AQUIFER_STORAGE_"
SUFFIXES = ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_GRPC_TLS", "PORT", "PORT_53_UDP"]
SUFFIXES += [f"PORT_7100_TCP{part}" for part in ("", "_PROTO", "_PORT", "_ADDR")]


@pytest.mark.parametrize("service", ["", "LB_", "0_", "SERVICE_", "PORT_"])
def test_links_are_accepted_and_a_typo_among_them_is_not(service):
    links = {f"{PREFIX}{service}{suffix}": "1" for suffix in SUFFIXES}
    refuse_unknown_variables(ServiceSettings, PREFIX, links)
    with pytest.raises(InvalidConfigurationError, match="GRPC__PORT"):
        refuse_unknown_variables(ServiceSettings, PREFIX, links | {f"{PREFIX}GRPC__PORT": "1"})


def test_a_port_variable_without_a_service_is_rejected():
    with pytest.raises(InvalidConfigurationError, match="AQUIFER_STORAGE_PORT"):
        refuse_unknown_variables(ServiceSettings, PREFIX, {f"{PREFIX}PORT": "7100"})
