"""The steps of "Turn security on without downtime" in docs/secure/security.md: each mixed state does the main job."""

from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from aquifer_broker.config.properties import load_properties
from aquifer_core.formats.log_dir.properties import format_properties
from aquifer_standalone.ports import hold_port, release_all
from aquifer_standalone.readiness import grpc_serving
from aquifer_standalone.security.credentials import Credentials
from aquifer_standalone.stack import BUCKET, Stack
from fixtures.deployment.main_job import aquifer_command, run_main_job
from fixtures.stack.suite import quick_settings

SERVICES = ("metadata", "storage", "manager")
BROKERS = ("broker-1", "broker-2")


class Migration:
    def __init__(self, stack):
        self.stack = stack
        self.credentials = Credentials(stack.settings.data_dir)
        self.ports = {name: hold_port() for name in SERVICES + BROKERS}
        release_all(self.ports.values())
        self.new = {name: f"127.0.0.1:{port.number}" for name, port in self.ports.items()}
        self.old = {name: stack.address(name) for name in SERVICES}
        self.old |= {name: stack.address("broker-log", n) for n, name in enumerate(BROKERS)}

    async def restart_service(self, name, *, step):
        child, prefix = self.stack.supervisor.child(name), f"AQUIFER_{name.upper()}_"
        env = {key: value for key, value in child.spec.env.items() if "PLAINTEXT" not in key}
        secure = self.credentials.service_environment(name)
        if step == 1:
            env |= {key: value for key, value in secure.items() if "GRPC__" in key}
        else:
            env = self._with_new_ports(env) | secure
        env[f"{prefix}GRPC__LISTEN"] = self.new[name]
        env[f"{prefix}GRPC__AUTH__ENFORCE"] = str(step == 4)
        if step < 4:
            env[f"{prefix}GRPC__PLAINTEXT_LISTEN"] = self.old[name]
        if (name, step) == ("manager", 2):
            env[f"{prefix}BROKER_PLAINTEXT_PORTS"] = str(
                [int(self.old[each].split(":")[1]) for each in BROKERS]
            )
        ready = partial(grpc_serving, self.new[name], tls=self.credentials.grpc_client(None).tls)
        await child.stop()
        child.spec = replace(child.spec, env=env, readiness=ready)
        await child.start()

    async def restart_broker(self, name, *, step):
        child = self.stack.supervisor.child(name)
        self._edit_properties(Path(child.spec.argv[-1]), enforce=step == 4)
        await child.stop()
        await child.start()

    async def main_job(self, topic):
        env = [
            f"{key}={value}" for key, value in self.credentials.cli_environment("operator").items()
        ]
        store = self.stack.s3.target.client(timeout_s=60)
        await run_main_job(
            self.stack.bootstrap,
            lambda *words: ("env", *env, *aquifer_command(self.new.get)(*words)),
            store,
            BUCKET,
            replicas=2,
            topic=topic,
        )

    def _edit_properties(self, file, *, enforce):
        secure = self.credentials.broker_properties("", "")
        values = self._with_new_ports(load_properties(file))
        values |= {
            key: secure[key] for key in secure if key.startswith(("aquifer.tls.", "aquifer.auth."))
        }
        file.write_bytes(format_properties(values | {"aquifer.auth.enforce": str(enforce).lower()}))

    def _with_new_ports(self, settings):
        moved = {self.old[name]: self.new[name] for name in self.old}
        return {key: moved.get(value, value) for key, value in settings.items()}


@pytest.mark.timeout(1200)
async def test_no_call_is_refused_while_security_is_turned_on(tmp_path):
    async with Stack(
        quick_settings(tmp_path, brokers=2, broker={"default.replication.factor": "2"})
    ) as stack:
        migration = Migration(stack)
        for name in SERVICES:
            await migration.restart_service(name, step=1)
        for name in ("storage", "manager"):
            await migration.restart_service(name, step=2)
        await migration.main_job("old-brokers")
        await migration.restart_broker("broker-1", step=3)
        await migration.main_job("mixed-brokers")
        await migration.restart_broker("broker-2", step=3)
        for name in SERVICES:
            await migration.restart_service(name, step=4)
        for name in BROKERS:
            await migration.restart_broker(name, step=4)
        await migration.main_job("enforced")
        logs = "".join(each.log_file.read_text() for each in stack.supervisor.status())
    assert "enforced=False" in logs
    assert "enforced=True" not in logs
