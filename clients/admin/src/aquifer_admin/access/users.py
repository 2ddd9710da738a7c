"""Lists, sets and deletes SCRAM credentials (KIP-554)."""

import hashlib
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

from aquifer_core.cluster_metadata.access import MIN_SCRAM_ITERATIONS, SCRAM_HASHES
from aquifer_core.errors import AquiferError, InvalidRequestError, PermissionDeniedError
from aquifer_core.text.escaping import shortened
from confluent_kafka import KafkaError

from aquifer_admin.access.failures import check
from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.kafka.failures import extended
from aquifer_admin.output.values import counted

DEFAULT_MECHANISM: Final = "SCRAM-SHA-512"

_NUMBERS: Final = {"SCRAM-SHA-256": 1, "SCRAM-SHA-512": 2}
_MECHANISMS: Final = {number: name for name, number in _NUMBERS.items()}
_SALT_BYTES: Final = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class Credential:
    """What a broker shows of a user's password for one mechanism."""

    user: str
    mechanism: str
    iterations: int


async def read_credentials(cluster: KafkaCluster) -> list[Credential]:
    """Lists all stored credentials, sorted by user and mechanism."""
    # Null also means all users, but Apache Kafka then sends no response to a client that it denies.
    response = await cluster.ask_any("describe_user_scram_credentials", users=[])
    for outcome in (response, *response.results):
        check(outcome, "list users", "describe")
    found = [
        Credential(
            user=result.user, mechanism=_MECHANISMS[info.mechanism], iterations=info.iterations
        )
        for result in response.results
        for info in result.credential_infos
    ]
    return sorted(found, key=lambda credential: (credential.user, credential.mechanism))


def plan_credentials(
    user: str,
    stored: Sequence[Credential],
    mechanisms: Sequence[str],
    iterations: int | None,
    *,
    replace: bool,
) -> list[Credential]:
    """Returns the credentials to write for a user's new password, given all `stored` credentials.

    Without `mechanisms`, the password is set for every mechanism that the user has, or for the
    default mechanism if the user is new. Without `iterations`, an existing credential keeps its
    count.

    Raises:
        InvalidRequestError: the user has a credential for one of the mechanisms, and `replace` is
            not set.
    """
    current_iterations = {
        known.mechanism: known.iterations for known in stored if known.user == user
    }
    wanted = sorted(set(mechanisms or current_iterations or [DEFAULT_MECHANISM]))
    if not replace and (taken := current_iterations.keys() & wanted):
        raise InvalidRequestError(
            f"user {shortened(user)!r} already has a password for {min(taken)}; pass --replace to change it"
        )
    return [
        Credential(
            user=user,
            mechanism=mechanism,
            iterations=iterations or current_iterations.get(mechanism, MIN_SCRAM_ITERATIONS),
        )
        for mechanism in wanted
    ]


def select_credentials(
    stored: Sequence[Credential], users: Sequence[str], mechanisms: Sequence[str] = ()
) -> list[Credential]:
    """Returns the stored credentials of `users`, only for `mechanisms` if any are given.

    Raises:
        InvalidRequestError: one of the users has no such credential.
    """
    found = [
        credential
        for credential in stored
        if credential.user in users and (not mechanisms or credential.mechanism in mechanisms)
    ]
    if missing := set(users).difference(credential.user for credential in found):
        raise InvalidRequestError(
            f"user {shortened(min(missing))!r} has no stored {' or '.join(mechanisms) or 'SCRAM'} credential;"
            " see `aquifer users list`, which omits the users in the brokers' own files"
        )
    return found


async def set_password(
    cluster: KafkaCluster, credentials: Sequence[Credential], password: str
) -> None:
    """Stores a password for each credential. Only salted hashes are sent."""
    upsertions = []
    for credential in credentials:
        salt = secrets.token_bytes(_SALT_BYTES)
        salted = hashlib.pbkdf2_hmac(
            SCRAM_HASHES[credential.mechanism], password.encode(), salt, credential.iterations
        )
        upsertions.append(
            _key(credential)
            | {"iterations": credential.iterations, "salt": salt, "salted_password": salted}
        )
    await _alter(cluster, "upsertions", upsertions)


async def delete_credentials(cluster: KafkaCluster, credentials: Sequence[Credential]) -> None:
    """Deletes credentials. Idempotent."""
    await _alter(cluster, "deletions", list(map(_key, credentials)))


@asynccontextmanager
async def absence_confirmed(cluster: KafkaCluster, *, dry_run: bool) -> AsyncIterator[None]:
    """Wraps a search for users or ACLs to delete, and checks that a "not found" is durable.

    A deletion takes effect even if its request fails because the store is down. The repeated
    command then finds nothing, although a rebuild from the bucket could still bring the user or ACL
    back.

    So if the search raises `InvalidRequestError`, this deletes a credential that does not exist. A
    broker answers that change only once the bucket has every earlier change. If the deletion fails
    for another reason than a missing permission, its error is raised instead of the search's.
    """
    try:
        yield
    except InvalidRequestError:
        nonexistent = {
            "name": secrets.token_hex(_SALT_BYTES),
            "mechanism": _NUMBERS[DEFAULT_MECHANISM],
        }
        if not dry_run:
            with suppress(PermissionDeniedError):
                await _alter(cluster, "deletions", [nonexistent], task="confirm earlier deletions")
        raise


async def _alter(
    cluster: KafkaCluster, field: str, changes: Sequence[dict[str, Any]], task: str = ""
) -> None:
    """Sends each change of a credential in its own request.

    The changes are not batched, because a request may name a user only once. Deleting a credential
    that does not exist is no error.

    Args:
        field: the request's field for the changes, `deletions` or `upsertions`.
        task: what an error message says was attempted; by default, changing the user.
    """
    for done, change in enumerate(changes):
        fields = {"deletions": [], "upsertions": [], field: [change]}
        try:
            for result in (await cluster.ask_any("alter_user_scram_credentials", **fields)).results:
                if result.error_code != KafkaError.RESOURCE_NOT_FOUND:
                    check(result, task or f"change user {shortened(result.user)!r}", "alter")
        except AquiferError as error:
            text = f"{counted(done, 'credential')} had been changed; see `aquifer users list`"
            raise (extended(error, text) if done else error) from None


def _key(credential: Credential) -> dict[str, Any]:
    return {"name": credential.user, "mechanism": _NUMBERS[credential.mechanism]}
