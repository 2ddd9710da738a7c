"""`aquifer users`, `acls` and `quotas` as processes: prompts, pipes and failures. See also tests/differential."""

import asyncio
import os
import pty
import termios

import pytest
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_security import (
    User,
    acl,
    client_properties,
    password_of,
    secure_properties,
)
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.polling import eventually

SCRAM = "SCRAM-SHA-256"


@pytest.fixture
async def admin(start_broker, piped_command):
    node = await start_broker(**secure_properties())
    login = "".join(f"{key}={value}\n" for key, value in client_properties().items())
    piped_command.environment |= {
        "AQUIFER_ADMIN_BOOTSTRAP": bootstrap(node),
        "AQUIFER_ADMIN_COMMAND_CONFIG": str(piped_command.file(login.encode())),
    }
    return User(node.port("PLAINTEXT"))


async def answered(aquifer, line, *dialog):
    """Runs a command on a terminal, and types each answer after its prompt."""
    ours, theirs = pty.openpty()
    try:
        async with aquifer.start(*line.split(), stdin=os.ttyname(theirs)) as running:
            for prompt, answer in dialog:
                await eventually(lambda prompt=prompt: prompt in running.err)
                is_echoed = bool(termios.tcgetattr(theirs)[3] & termios.ECHO)
                assert is_echoed == ("[y/N]" in prompt)
                os.write(ours, f"{answer}\n".encode())
            return await running.wait()
    finally:
        os.close(ours)
        os.close(theirs)


async def test_a_password_comes_from_a_prompt_or_a_pipe(admin, piped_command):
    aquifer, create = piped_command, f"users create carol --mechanism {SCRAM}"
    first = ("New password", password_of("carol"))
    ended = await answered(aquifer, create, first, ("Repeat", "other"))
    assert (ended.code, "differ" in ended.err) == (2, True)
    assert (await answered(aquifer, create, first, ("Repeat", first[1]))).code == 0
    await User(admin.port, "carol", SCRAM).metadata()

    piped = aquifer.file(f"{password_of('dave')}\n".encode())
    await aquifer.out("users", "create", "dave", "--mechanism", SCRAM, stdin=piped)
    await User(admin.port, "dave", SCRAM).metadata()
    assert "is empty" in await aquifer.error("users", "create", "erin", code=2)

    staying = {acl("carol", "read topic secret", allow=False), acl("dave", "read topic t")}
    await admin.set_acls(acl("carol", "read topic t"), *staying)
    assert "--delete-acls or --keep-acls" in await aquifer.error(
        "users", "delete", "carol", "--yes"
    )
    await User(admin.port, "carol", SCRAM).metadata()
    ended = await answered(aquifer, "users delete carol --delete-acls", ("and 1 ACL? [y/N]", "y"))
    await aquifer.out("users", "delete", "dave", "--keep-acls", "--yes")
    assert (ended.code, await admin.acls()) == (0, staying)
    assert (await aquifer.json("users", "list"))["credentials"] == []


async def test_an_acl_that_cannot_match_is_refused_but_a_stored_one_is_deleted(
    admin, piped_command
):
    account = "system:serviceaccount:shop"
    options = f"--principal {account} --operation write --topic t".split()
    for verb in ("create", "explain"):
        assert f"User:{account}" in await piped_command.error("acls", verb, *options, code=2)
    assert await admin.acls() == set()

    await admin.set_acls(acl("a", "write topic t,u")._replace(principal=account))
    options[-1] = "t,u"
    await piped_command.out("acls", "delete", *options, "--yes")
    assert await admin.acls() == set()


async def test_a_delete_shows_its_acls_as_text_and_asks(admin, piped_command):
    stored = acl("a\x1b[2J\n[/x]", "read topic t")
    await admin.set_acls(stored)
    line = "acls delete --all --topic t"
    assert "pass --yes" in await piped_command.error(*line.split(), code=2)
    declined = await answered(piped_command, line, ("Delete 1 ACL? [y/N]", "n"))
    assert (declined.code, await admin.acls()) == (1, {stored})
    assert r"User:a\x1b[2J\n[/x]" in declined.err
    accepted = await answered(piped_command, line, ("[y/N]", "y"))
    assert (accepted.code, await admin.acls()) == (0, set())
    assert b"\x1b" not in accepted.out

    denial = acl("a", "read topic t", allow=False)
    await admin.set_acls(stored, denial)
    document = await piped_command.json(*line.split(), "--yes")
    assert ([row["permission"] for row in document["kept"]], await admin.acls()) == (
        ["deny"],
        {denial},
    )
    assert "add --deny" in await piped_command.error(*line.split(), "--yes")
    await piped_command.out(*line.split(), "--deny", "--yes")
    assert await admin.acls() == set()


async def test_without_an_authorizer_only_acls_fail(broker, piped_command):
    aquifer = piped_command
    assert "unreachable" in await aquifer.error("users", "list", f"--bootstrap={CLOSED_ADDRESS}")
    aquifer.environment["AQUIFER_ADMIN_BOOTSTRAP"] = bootstrap(broker)
    grant = "--principal=a", "--cluster", "--operation=alter"
    for error in await asyncio.gather(
        *(aquifer.error("acls", each, *grant) for each in ("create", "explain"))
    ):
        assert "no authorizer, so every client may do everything; set authorizer.class" in error
    assert await aquifer.json("users", "list") == {"credentials": []}
    assert await aquifer.json("quotas", "list") == {"quotas": []}
