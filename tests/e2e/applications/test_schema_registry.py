"""Apicurio Registry with its storage in Kafka, through the API of Confluent's schema registry, on stateless brokers."""

import json

import aiohttp
import pytest
from aquifer_standalone.ports import hold_port
from fixtures.applications.processes import JVM, WAIT_S, installed, java_application
from fixtures.programs import require_program

pytestmark = [pytest.mark.wide, pytest.mark.alone, pytest.mark.timeout(900)]

SUBJECTS = ("orders", "payments")
CONFLICT = 409


@pytest.fixture
def apicurio():
    """The folder of the distribution."""
    return installed("apicurio")


def schema_of(subject, version, field_type="string"):
    """An Avro schema. Each version adds an optional field, and so is compatible with the earlier ones."""
    fields = [
        {"name": f"field{number}", "type": ["null", field_type], "default": None}
        for number in range(version)
    ]
    return {"type": "record", "name": subject, "fields": fields}


class Registry:
    """A client that remembers the schemas which the registry has acknowledged."""

    def __init__(self):
        with hold_port() as self._api, hold_port() as self._management:
            self.listeners = (
                "-Dquarkus.http.host=127.0.0.1",
                f"-Dquarkus.http.port={self._api.number}",
                "-Dquarkus.management.host=127.0.0.1",
                f"-Dquarkus.management.port={self._management.number}",
            )
        self._ids = {}
        self.versions = 0

    async def call(self, method, path, body=None):
        async with aiohttp.request(
            method,
            f"http://127.0.0.1:{self._api.number}/apis/ccompat/v7/{path}",
            json=body,
            timeout=aiohttp.ClientTimeout(WAIT_S),
            raise_for_status=True,
        ) as response:
            return await response.json(content_type=None)

    async def is_ready(self):
        url = f"http://127.0.0.1:{self._management.number}/health/ready"
        async with aiohttp.request("GET", url) as response:
            assert response.ok, await response.text()
        return True

    async def register(self, subject, schema):
        body = {"schema": json.dumps(schema)}
        return (await self.call("POST", f"subjects/{subject}/versions", body))["id"]

    async def evolve(self):
        """Registers the next version of every subject."""
        self.versions += 1
        for subject in SUBJECTS:
            schema = schema_of(subject, self.versions)
            self._ids[subject, self.versions] = await self.register(subject, schema)

    async def assert_has_acknowledged_schemas(self):
        assert len(set(self._ids.values())) == len(self._ids)
        assert sorted(await self.call("GET", "subjects")) == sorted(SUBJECTS)
        for subject in SUBJECTS:
            versions = await self.call("GET", f"subjects/{subject}/versions")
            assert sorted(versions) == list(range(1, self.versions + 1))
        for (subject, version), schema_id in self._ids.items():
            found = await self.call("GET", f"subjects/{subject}/versions/{version}")
            assert found["id"] == schema_id
            assert json.loads(found["schema"]) == schema_of(subject, version)


async def test_schemas_and_their_ids_outlive_all_brokers_and_the_registry(
    apicurio, stateless_stack
):
    """The registry keeps its state in memory, so the second process knows only what it reads from its topic."""
    stack, registry = stateless_stack, Registry()
    command = (
        require_program("java"),
        *JVM,
        "-Dapicurio.storage.kind=kafkasql",
        f"-Dapicurio.kafkasql.bootstrap.servers={stack.bootstrap}",
        *registry.listeners,
        "-jar",
        apicurio / "quarkus-run.jar",
    )

    async with java_application(stack, "registry", *command) as process:
        await process.until(registry.is_ready)
        await registry.call("PUT", "config", {"compatibility": "BACKWARD"})
        await registry.evolve()
        await registry.register("deleted", schema_of("deleted", 1))
        for broker, kill in zip(stack.brokers, (True, False), strict=True):
            await stack.replace_brokers(broker, kill=kill)
            await registry.evolve()
        await registry.call("DELETE", "subjects/deleted")
        await registry.assert_has_acknowledged_schemas()
    await stack.replace_brokers(*stack.brokers, kill=True)

    async with java_application(stack, "registry-restarted", *command) as process:
        await process.until(registry.is_ready)
        await registry.assert_has_acknowledged_schemas()
        with pytest.raises(aiohttp.ClientResponseError) as refusal:
            await registry.register("orders", schema_of("orders", 1, field_type="int"))
        assert refusal.value.status == CONFLICT
        await registry.evolve()
        await registry.assert_has_acknowledged_schemas()
