"""Prometheus starts with the files that Compose mounts. The other monitoring programs are not in Debian."""

import json
from functools import partial

import aiohttp
import yaml
from aquifer_standalone.spec import ProcessSpec
from aquifer_standalone.supervisor import Supervisor
from fixtures.deployment.compose import SERVICES
from fixtures.deployment.members import ROOT
from fixtures.deployment.port_map import PortMap
from fixtures.programs import require_program


async def get(url):
    async with aiohttp.request("GET", url, raise_for_status=True) as response:
        return await response.text()


async def test_prometheus_starts_with_every_alert_and_the_collector_as_its_target(tmp_path):
    service = SERVICES["prometheus"]
    [mounted] = (mount.split(":")[0] for mount in service["volumes"] if ":/etc/prometheus" in mount)
    with PortMap() as network:
        network.listen("prometheus", 9090)
        network.listen("otel-collector", 8889)
        for file in (ROOT / mounted).iterdir():
            (tmp_path / file.name).write_text(network.translate(file.read_text(), "prometheus"))
        address = network.addresses["prometheus:9090"]
        spec = ProcessSpec(
            name="prometheus",
            argv=(
                require_program("prometheus"),
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=data",
                f"--web.listen-address={address}",
            ),
            cwd=tmp_path,
            ports=network.held["prometheus"],
            readiness=partial(get, f"http://{address}/-/ready"),
        )
        async with Supervisor([spec], data_dir=tmp_path):
            assert await get(network.translate(service["healthcheck"]["test"][-1], "prometheus"))
            loaded = json.loads(await get(f"http://{address}/api/v1/rules"))["data"]
            running = await get(f"http://{address}/api/v1/status/config")
    assert alerts_of(loaded, "name") == alerts_of(
        yaml.safe_load((ROOT / mounted / "alerts.yml").read_text()), "alert"
    )
    assert network.addresses["otel-collector:8889"] in running


def alerts_of(rules, key):
    return sorted(rule[key] for group in rules["groups"] for rule in group["rules"])
