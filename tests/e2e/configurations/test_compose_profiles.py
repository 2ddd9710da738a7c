"""Every Compose file and profile starts its processes, which pass their health checks."""

import pytest
from fixtures.deployment.compose import COMPOSE_FILES, SERVICES, services_of
from fixtures.deployment.started_compose import OTHERS, install_kafka, start_compose

PROFILES = sorted({name for service in SERVICES.values() for name in service.get("profiles", ())})


def test_only_services_of_other_makers_are_left_out():
    for name in OTHERS:
        assert "target" not in SERVICES[name].get("build", {})


@pytest.mark.wide
@pytest.mark.parametrize("file", COMPOSE_FILES)
async def test_a_file_starts(site, file):
    services = services_of(file)
    names = [name for name, service in services.items() if "profiles" not in service]
    await start_compose(site, services, names)


@pytest.mark.wide
@pytest.mark.parametrize("profile", PROFILES)
async def test_a_profile_starts(site, request, profile):
    services = services_of("docker-compose.yml")
    names = [name for name, service in services.items() if profile in service.get("profiles", ())]
    if "kafka" in names:
        install_kafka(site, *map(request.getfixturevalue, ("kafka_installation", "kafka_plugin")))
    await start_compose(site, services, names)
