"""`aquifer users`, `acls` and `quotas`, and the command's OAuth login, on a broker node and on Apache Kafka."""

import asyncio
import json
import random
import re
import shlex
import time
from base64 import urlsafe_b64decode
from dataclasses import replace

import confluent_kafka
import pytest
from aquifer_admin import cli
from aquifer_admin.access.acls import read_acls
from aquifer_admin.access.explanation import Question, explain, read_authorizer
from aquifer_admin.access.selection import CLUSTER
from aquifer_admin.kafka.cluster import connect
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.access import OPERATIONS, Operation, ResourceType
from aquifer_standalone.kafka.cluster import KafkaSettings
from aquifer_standalone.kafka.tools import KafkaTools
from aquifer_standalone.supervisor import Supervisor
from fixtures.apache_kafka.differential import SEED
from fixtures.apache_kafka.secured import SecuredKafka
from fixtures.clients.kafka_clients import CLIENT_DEADLINE_S, consume, in_thread, produce
from fixtures.clients.kafka_security import (
    PLAIN_MODULE,
    SCRAM_MODULE,
    User,
    acl,
    client_properties,
    denials,
    password_of,
    secure_properties,
)
from fixtures.clients.openid_provider import CLIENT_SECRETS
from fixtures.clients.random_acls import NAMES, random_acl
from fixtures.clients.tokens import AUDIENCE
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

OAUTH = "org.apache.kafka.common.security.oauthbearer.OAuthBearer"
ACL_TOOL, CONFIG_TOOL = (f"org.apache.kafka.tools.{each}Command" for each in ("Acl", "Config"))
ALLOWED_URLS = "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls"


def broker_properties(provider):
    oauth = "listener.name.sasl.oauthbearer.sasl"
    return secure_properties("sasl") | {
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
        "listener.name.sasl.scram-sha-512.sasl.jaas.config": f"{SCRAM_MODULE};",
        f"{oauth}.jaas.config": f"{OAUTH}LoginModule required;",
        f"{oauth}.server.callback.handler.class": f"{OAUTH}ValidatorCallbackHandler",
        "sasl.oauthbearer.jwks.endpoint.url": provider.jwks_url,
        "sasl.oauthbearer.expected.issuer": provider.issuer,
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "sasl.oauthbearer.clock.skew.seconds": "0",
        "connections.max.reauth.ms": "3600000",
        "auto.create.topics.enable": "false",
    }


class Site:
    """A secured broker, and the command in a thread of this process. `tools` is set for Apache Kafka."""

    def __init__(self, port, provider, piped_command, capsys, tools=None):
        self.admin, self.bootstrap = User(port), f"127.0.0.1:{port}"
        self.provider, self.piped, self.tools, self._capsys = provider, piped_command, tools, capsys
        self.config = self.login("admin")

    def file(self, text):
        return str(self.piped.file(text.encode()))

    def login(self, name, mechanism="PLAIN", password=None):
        module = PLAIN_MODULE if mechanism == "PLAIN" else SCRAM_MODULE
        return self._config(
            f"sasl.mechanism={mechanism}\n"
            f'sasl.jaas.config={module} username="{name}" password="{password or password_of(name)}";'
        )

    def oauth_login(self, name, secret=None):
        return self._config(f"""
            sasl.mechanism=OAUTHBEARER
            sasl.oauthbearer.token.endpoint.url={self.provider.token_url}
            sasl.login.callback.handler.class={OAUTH}LoginCallbackHandler
            sasl.jaas.config={OAUTH}LoginModule required clientId="{name}" \\
              clientSecret="{secret or CLIENT_SECRETS[name]}" scope="kafka";
        """)

    def _config(self, text):
        start = f"bootstrap.servers={self.bootstrap}\nsecurity.protocol=SASL_PLAINTEXT\n"
        return self.file(start + text)

    async def run(self, line, config=None):
        options = ["--command-config", config or self.config, "--timeout=60"]
        self._capsys.readouterr()
        code = await asyncio.to_thread(cli.main, [*shlex.split(line), *options])
        return code, *self._capsys.readouterr()

    async def json(self, line, config=None):
        """Standard output also has the log of a broker in this process."""
        code, out, err = await self.run(f"{line} --json", config)
        assert code == 0, err
        if re.match(r"\w+ (create|delete)", line):
            await self.settle()
        return json.JSONDecoder().raw_decode(out, re.search("^{$", out, re.M).start())[0]

    async def error(self, line, config=None):
        code, _, err = await self.run(line, config)
        [text] = re.findall("^aquifer: .*", err, re.M)
        assert code == 1, text
        return text

    async def java(self, tool, line, config=None):
        out = await self.tools.run(tool, "--command-config", config or self.config, *line.split())
        await self.settle()
        return out.decode()

    async def settle(self):
        """Kafka confirms a change before its broker has it, and applies changes in order."""
        if self.tools:
            marker = acl("marker", "read group marker")
            await self.admin.add_acls(marker)
            await eventually(lambda: self._has_marker(wanted=True))
            wanted = {"resource_name_filter": "marker", "principal_filter": "User:marker"}
            anything = dict.fromkeys(
                ("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), 1
            )
            await self.admin.ask(
                ApiKey.DELETE_ACLS, 3, filters=[anything | wanted | {"host_filter": None}]
            )
            await eventually(lambda: self._has_marker(wanted=False))

    async def _has_marker(self, *, wanted):
        return bool(await self.admin.acls(principal_filter="User:marker")) == wanted


async def users(site):
    secret = site.file("pässword one\r\n")
    create = f"users create carol --password-file {secret}"
    assert not (await site.json(f"{create} --dry-run"))["applied"]
    assert await site.json("users list") == {"credentials": []}
    await site.json(
        f"{create} --mechanism scram-sha-256 --mechanism SCRAM-SHA-512 --iterations 8192"
    )
    await site.json(f"users create carola --password-file {secret}")
    assert [tuple(each.values()) for each in (await site.json("users list"))["credentials"]] == [
        ("carol", "SCRAM-SHA-256", 8192),
        ("carol", "SCRAM-SHA-512", 8192),
        ("carola", "SCRAM-SHA-512", 4096),
    ]

    async def accepted(password):
        logins = [site.login("carol", f"SCRAM-SHA-{bits}", password) for bits in (256, 512)]
        return [(await site.run("groups list", each))[0] == 0 for each in logins]

    assert await accepted("pässword one") == [True, True]
    assert "--replace" in await site.error(create)
    changed = await site.json(f"users create carol --replace --password-file {site.file('two')}")
    assert [(each["iterations"], each["replaces"]) for each in changed["created"]] == [
        (8192, True)
    ] * 2
    assert await accepted("pässword one") == [False, False]
    if site.tools:
        # Java signs in with the password, and only then lacks a permission.
        await site.admin.set_acls(acl("carol", "all cluster"))
        shown = await site.java(
            CONFIG_TOOL,
            "--describe --entity-type users --entity-name carol",
            site.login("carol", "SCRAM-SHA-512", "two"),
        )
        assert sorted(re.findall(r"SCRAM-SHA-(\d+)=iterations=8192", shown)) == ["256", "512"]

    assert "'nobody' has no stored" in await site.error("users delete carol nobody --yes")
    assert len((await site.json("users delete carol --delete-acls --dry-run"))["deleted"]) == 2
    await site.json("users delete carol --mechanism SCRAM-SHA-256 --yes")
    assert await accepted("two") == [False, True]
    await site.json("users delete carol --delete-acls --yes")
    assert [each["user"] for each in (await site.json("users list"))["credentials"]] == ["carola"]


async def quotas(site):
    async def listed(options=""):
        return [
            tuple(each.values()) for each in (await site.json(f"quotas list {options}"))["quotas"]
        ]

    produced, consumed = "producer_byte_rate", "consumer_byte_rate"
    await site.json(f"quotas create --user u {produced}=1 --dry-run")
    assert await listed() == []
    await site.json(f"quotas create --user u {produced}=1MiB/s {consumed}=2MB")
    await site.json(f"quotas create --user u --default-client-id {produced}=3")
    await site.json(f"quotas create --default-user --client-id 'a b/c' {produced}=4")
    [changed] = (await site.json(f"quotas create --user u {consumed}=5"))["created"]
    assert (changed["previous_value"], changed["value"]) == (2_000_000, 5)
    others = [
        ({"user": None, "client-id": "a b/c"}, produced, 4),
        ({"user": "u", "client-id": None}, produced, 3),
    ]
    own = [({"user": "u"}, consumed, 5), ({"user": "u"}, produced, 2**20)]
    assert await listed() == [others[0], *own, others[1]]
    assert await listed("--default-user") == others[:1]

    only_kafka = ("--user p request_percentage=12.5", "--ip 192.0.2.1 connection_creation_rate=7")
    for line in only_kafka:
        if site.tools:
            await site.json(f"quotas create {line}")
            assert [each[2] for each in await listed(line.rpartition(" ")[0])] == [
                float(line.partition("=")[2])
            ]
            await site.json(f"quotas delete {line.partition('=')[0]} --yes")
        else:
            assert "is not supported" in await site.error(f"quotas create {line} --dry-run")
    if site.tools:
        shown = await site.java(CONFIG_TOOL, "--describe --entity-type users --entity-name u")
        assert f"{produced}=1048576.0" in shown
        assert f"{consumed}=5.0" in shown

    assert len((await site.json("quotas delete --user u --dry-run"))["deleted"]) == 2
    await site.json(f"quotas delete --user u {consumed} --yes")
    assert "nothing was deleted" in await site.error(
        f"quotas delete --user u {consumed} {produced} --yes"
    )
    assert len((await site.json("quotas delete --user u --yes"))["deleted"]) == 1
    assert await listed() == others


async def deletion(site):
    named = acl("alice", "read topic orders")
    similar = [
        acl("alice", "read topic orders", host="127.0.0.2"),
        acl("alice", "read topic orders", allow=False),
        acl("alice", "all topic orders"),
    ]
    covering = [
        acl("alice", "read topic orders*"),
        acl("alice", "read topic *"),
        acl("*", "read topic orders"),
    ]
    unrelated = [acl("alice", "read group orders"), acl("bob", "read topic orders")]
    await site.admin.set_acls(named, *similar, *covering, *unrelated)
    options = "--principal alice --topic orders"
    assert len((await site.json(f"acls list {options}"))["acls"]) == 4
    assert len((await site.json(f"acls list {options} --applying"))["acls"]) == 7

    line = f"acls delete {options} --operation read --operation write"
    planned = await site.json(f"{line} --dry-run")
    assert await site.json(f"{line} --yes") == planned | {"applied": True}
    assert [[e["operation"] for e in planned[key]] for key in ("deleted", "missing")] == [
        ["read"],
        ["write"],
    ]
    assert await site.admin.acls() == {*similar, *covering, *unrelated}
    assert "no ACL matches" in await site.error(f"{line} --yes")
    assert len((await site.json(f"acls delete {options} --all --yes"))["deleted"]) == 2
    assert len((await site.json(f"acls delete {options} --all --deny --yes"))["deleted"]) == 1
    assert await site.admin.acls() == {*covering, *unrelated}

    many = " ".join(f"--topic t{number}" for number in range(200))
    await site.json(f"acls create --principal dave --producer {many}")
    assert len((await site.json("acls delete --principal dave --all --yes"))["deleted"]) == 600
    assert await site.admin.acls() == {*covering, *unrelated}


def transact(bootstrap, settings):
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": bootstrap, "transactional.id": "pay-1", **settings}
    )
    producer.init_transactions(CLIENT_DEADLINE_S)
    producer.begin_transaction()
    producer.produce("pay-in", b"b")
    producer.commit_transaction(CLIENT_DEADLINE_S)


async def shorthands(site):
    await site.admin.create("pay-in", num_partitions=1)
    producer = "--producer --topic pay- --transactional-id pay-"
    consumer = "--consumer --topic pay-in --group readers"
    await site.json(f"acls create --principal alice {producer} --prefixed --dry-run")
    assert await site.admin.acls() == set()
    await site.json(f"acls create --principal alice {producer} --prefixed")
    await site.json(f"acls create --principal User:bob {consumer}")

    alice, bob = client_properties("alice"), client_properties("bob")
    await in_thread(
        lambda: produce(site.bootstrap, "pay-in", [b"a"], enable_idempotence=True, **alice)
    )
    await in_thread(transact, site.bootstrap, alice)
    read = await in_thread(lambda: consume(site.bootstrap, "pay-in", 2, group="readers", **bob))
    assert [each.value() for each in read] == [b"a", b"b"]

    again = await site.json(f"acls create --principal alice {producer} --prefixed --idempotent")
    assert (len(again["created"]), len(again["existing"])) == (1, 5)
    if site.tools:
        ours = await site.admin.acls()
        await site.admin.set_acls()
        await site.java(
            ACL_TOOL,
            f"--add --allow-principal User:alice {producer} --resource-pattern-type prefixed --idempotent",
        )
        await site.java(ACL_TOOL, f"--add --allow-principal User:bob {consumer}")
        assert await site.admin.acls() == ours
    await site.json(f"acls delete --principal alice {producer} --prefixed --idempotent --yes")
    await site.json(f"acls delete --principal bob {consumer} --yes")
    assert await site.admin.acls() == set()


async def permitted(user, topics):
    """The broker's own verdict on each resource and operation."""
    metadata = await user.metadata(*topics)
    groups = await user.ask(
        ApiKey.DESCRIBE_GROUPS, 5, groups=NAMES, include_authorized_operations=True
    )
    bits = {CLUSTER: metadata.cluster_authorized_operations or None}
    for each in metadata.topics:
        bits[ResourceType.TOPIC, each.name] = (
            None if denials(each) else each.topic_authorized_operations
        )
    for each in groups.groups:
        bits[ResourceType.GROUP, each.group_id] = (
            None if denials(each) else each.authorized_operations
        )
    transactions = await user.ask(ApiKey.DESCRIBE_TRANSACTIONS, 0, transactional_ids=NAMES)
    found = {
        ((ResourceType.TRANSACTIONAL_ID, each.transactional_id), Operation.DESCRIBE): not denials(
            each
        )
        for each in transactions.transaction_states
    }
    for resource, field in bits.items():
        # Of a resource that it may not describe, a client learns nothing else.
        for operation in [Operation.DESCRIBE] if field is None else OPERATIONS[resource[0]]:
            found[resource, operation] = bool((field or 0) >> operation & 1)
    return found


async def verdicts(site):
    # Only broker nodes protect the metadata topic.
    topics, rng, grounds = [*NAMES, "__remote_log_metadata"], random.Random(SEED), set()
    for name in topics:
        await site.admin.create(name, num_partitions=1)
    options = ConnectionOptions(metadata=(), manager=(), storage=(), timeout_s=60)
    settings = ClientSettings.read(
        site.bootstrap, None, [f"{k}={v}" for k, v in client_properties().items()]
    )
    async with Session(options) as session, connect(session, settings) as cluster:
        authorizer = await read_authorizer(cluster)
        for number in range(12):
            block = acl("bob", "write topic *", host=rng.choice(["127.0.0.0/8", "10.0.0.0/8"]))
            await site.admin.set_acls(
                *(random_acl(rng) for _ in range(4 * number)), *[block] * (number % 2)
            )
            acls = await read_acls(cluster)
            for name in ("alice", "bob"):
                asked = Question(
                    principal=f"User:{name}",
                    operation=Operation.READ,
                    resource=CLUSTER,
                    host="127.0.0.1",
                )
                for (resource, operation), allowed in (
                    await permitted(User(site.admin.port, name), topics)
                ).items():
                    found = explain(
                        replace(asked, resource=resource, operation=operation), acls, authorizer
                    )
                    assert found.allowed is allowed, (SEED, name, resource, operation, found)
                    grounds.add(found.ground)
    assert grounds >= {"allow_acl", "no_matching_acl", "no_acl_on_resource"}


async def explanations(site):
    async def explained(line, config=None):
        found = await site.json(f"acls explain --operation {line}", config)
        return found["allowed"], found["reason"], found["unknown"]

    await site.admin.set_acls(
        acl("*", "write topic o*"),
        acl("alice", "all topic *", allow=False, host="127.0.0.2"),
        acl("bob", "describe cluster"),
    )
    hidden = ["super.users"] if site.tools else []
    line = "describe --topic orders --principal alice"
    assert await explained(line) == (True, "allow_acl", [])
    assert await explained(f"{line} --host 127.0.0.2") == (False, "deny_acl", hidden)
    _, text, _ = await site.run(f"acls explain --operation {line}")
    assert "Allowing write implies describe." in " ".join(text.split())
    assert "Only for other hosts" in text
    root = "read --group g --principal admin"
    assert await explained(root) == (
        (False, "no_acl_on_resource", hidden) if site.tools else (True, "super_user", [])
    )
    assert await explained(root, site.login("bob")) == (
        None,
        "no_acl_on_resource",
        ["allow.everyone.if.no.acl.found", "super.users"],
    )


async def refusals(site):
    await site.admin.set_acls(
        acl("bob", "describe cluster"),
        acl("bob", "describe_configs cluster"),
        acl("bob", "read topic t"),
    )
    secret = site.file("Tr0ub4dor")
    await site.json(f"users create erin --password-file {secret}")
    for name, line, needed in (
        ("alice", "acls list", "describe"),
        ("alice", "users list", "describe"),
        ("alice", "quotas list", "describe-configs"),
        ("bob", "acls create --principal bob --cluster --operation all", "alter"),
        ("bob", "acls delete --principal bob --all --yes", "alter"),
        ("bob", f"users create frank --password-file {secret}", "alter"),
        ("bob", "users delete erin --yes", "alter"),
        ("bob", "quotas create --user bob producer_byte_rate=1 --dry-run", "alter-configs"),
    ):
        assert f"grant it {needed} on the cluster" in await site.error(line, site.login(name))
    await site.json("users delete erin --yes")


async def oauth(site):
    provider, aquifer = site.provider, site.piped
    await site.admin.create("signed", num_partitions=1)
    admin = site.oauth_login("admin")
    await site.json(
        "acls create --principal alice --producer --consumer --topic signed --group g", admin
    )
    assert "may not list ACLs" in await site.error("acls list", site.oauth_login("bob"))
    refused = await site.error("acls list", site.oauth_login("bob", "Tr0ub4dor"))
    assert "invalid_client" in refused
    assert "Tr0ub4dor" not in refused
    login = "--command-config", site.oauth_login("alice")
    provider.configure(audience="another")
    assert "refused the OAuth token" in await aquifer.error("consume", "signed", *login)

    provider.configure(audience=AUDIENCE)
    # It gets past Kafka, to the metadata service.
    assert "metadata at" in await site.error(f"metadata export --metadata={CLOSED_ADDRESS}", admin)

    provider.configure(lifetime_s=4)
    lines = aquifer.pipe()
    async with (
        aquifer.start("consume", "signed", "--follow", "--offset=0", "--count=2", *login) as reader,
        aquifer.start("produce", "signed", lines, *login) as writer,
    ):
        with await asyncio.to_thread(lines.open, "wb", 0) as pipe:
            pipe.write(b"before\n")
            await eventually(lambda: reader.out or reader.err)
            # Both have their first tokens, which expire no later than this one.
            claims = json.loads(urlsafe_b64decode(provider.token().split(".")[1] + "=="))
            await eventually(lambda: time.time() > claims["exp"] + 1)
            pipe.write(b"after\n")
        assert (await writer.wait()).code == 0, writer.err
        assert ((await reader.wait()).out, reader.err) == (b"before\nafter\n", "")
    provider.configure(lifetime_s=3600)


SCENARIOS = (users, quotas, deletion, shorthands, verdicts, explanations, refusals, oauth)


async def run_all(site, scenarios):
    for scenario in scenarios:
        await site.admin.set_acls()
        await scenario(site)


@pytest.mark.parametrize("is_open", [False, True])
async def test_on_a_broker_node(start_broker, openid_provider, piped_command, capsys, is_open):
    properties = broker_properties(openid_provider) | {
        "allow.everyone.if.no.acl.found": str(is_open)
    }
    node = await start_broker(**properties, listeners="SASL://127.0.0.1:0")
    site = Site(node.port("SASL"), openid_provider, piped_command, capsys)
    await run_all(site, [verdicts] if is_open else SCENARIOS)


@pytest.mark.timeout(600)
async def test_on_apache_kafka(
    kafka_installation, openid_provider, piped_command, capsys, tmp_path
):
    properties = broker_properties(openid_provider) | {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_PLAINTEXT,SSL:PLAINTEXT",
        "super.users": "User:admin;User:ANONYMOUS",
        "group.initial.rebalance.delay.ms": "0",
    }
    jvm = (
        "-Xmx384m",
        "-XX:+UseSerialGC",
        "-XX:TieredStopAtLevel=1",
        f"{ALLOWED_URLS}={openid_provider.jwks_url}",
    )
    kafka = SecuredKafka(
        KafkaSettings(installation=kafka_installation, properties=properties, jvm=jvm), tmp_path
    )
    async with Supervisor(kafka.specs(), data_dir=tmp_path):
        tools = KafkaTools(kafka_installation, f"127.0.0.1:{kafka.sasl.number}")
        await run_all(
            Site(kafka.sasl.number, openid_provider, piped_command, capsys, tools), SCENARIOS
        )
