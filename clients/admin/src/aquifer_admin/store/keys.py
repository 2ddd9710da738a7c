"""Finds the data that needs each encryption key, and moves that data to the active key.

A storage service has a key ring, and encrypts new data with the ring's active key. To rewrap an
object is to encrypt its data key again with the active key. A link's login is encrypted too.
"""

import socket
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import AquiferError, PreconditionError
from aquifer_core.health.roster import SILENT, STOPPED, Replica, replica_at
from aquifer_core.text.escaping import shell_arguments
from aquifer_rpc.auth.exposure import is_exposed
from aquifer_rpc.convert.health import replica_from_pb
from aquifer_rpc.process.addresses import resolved

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.links.status import read_links
from aquifer_admin.output.errors import UsageError
from aquifer_admin.output.progress import Progress, unobserved
from aquifer_admin.segments.each_segment import Outcomes
from aquifer_admin.segments.rewrapping import Rewrapped, rewrap_segments
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Role, Storage

_WHOLE_STORE_S: Final = 24 * 3600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class References:
    """The objects of one kind that need a key. `example` is the object key of one."""

    key_id: str
    kind: str
    objects: int
    example: str


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyUsage:
    """The data that needs each key.

    Attributes:
        active: The keys that any storage service wrote with, before or after the count.
        unexamined: A sentence for each place that could not be examined, and may need other keys.
    """

    active: list[str]
    references: list[References]
    unexamined: list[str]

    def needs(self, key_id: str) -> bool | None:
        """Whether the key must be kept; None if that is unknown."""
        if key_id in self.active or any(row.key_id == key_id for row in self.references):
            return True
        return None if self.unexamined else False


async def read_key_usage(session: Session, progress: Progress = unobserved) -> KeyUsage:
    """Counts the stored objects and link logins that need each key.

    It reads every manifest in the store. The active keys are read both before and after the count,
    since they may change meanwhile.
    """
    active_before, missed_before = await _active_keys(session)
    counts: Counter[tuple[str, str]] = Counter()
    examples: dict[tuple[str, str], str] = {}
    advance = progress("reading manifests", None)
    async with session.storage.list_key_references.within(_WHOLE_STORE_S).open() as references:
        async for reference in references:
            counts[reference.key_id, reference.kind] += 1
            examples.setdefault((reference.key_id, reference.kind), reference.object_key)
            advance(1)
    logins, missed_links = await read_link_keys(session)
    for name, key_id in logins.items():
        counts[key_id, "link login"] += 1
        examples.setdefault((key_id, "link login"), name)
    active_after, missed_after = await _active_keys(session)
    return KeyUsage(
        active=sorted(active_before | active_after),
        references=[
            References(key_id=key_id, kind=kind, objects=count, example=examples[key_id, kind])
            for (key_id, kind), count in sorted(counts.items())
        ],
        unexamined=list(dict.fromkeys([*missed_before, *missed_after, *missed_links])),
    )


async def require_known_key(session: Session, key_id: str) -> None:
    """Raises `UsageError` if the storage services have keys, but none with this id.

    No data needs a misspelt key, and that answer would say nothing about the key that was meant.
    """
    answers = await in_parallel(storage.get_capabilities() for storage in session.storage_replicas)
    known = sorted({each for answer in answers for each in answer.key_ids})
    if known and key_id not in known:
        raise UsageError(f"no key ring has key {key_id!r}; name one of {', '.join(known)}")


async def require_nothing_encrypted(session: Session) -> None:
    """Raises `PreconditionError` at the first object that needs a key."""
    async with session.storage.list_key_references.within(_WHOLE_STORE_S).open() as references:
        async for reference in references:
            raise PreconditionError(
                f"objects such as {reference.object_key} are encrypted, and no service without "
                "the key ring can read them; see `aquifer keys usage`. To make their records "
                "unreadable on purpose, add --force"
            )


async def read_link_keys(session: Session) -> tuple[dict[str, str], list[str]]:
    """Returns the key of each link's login by the link's name, or else a sentence that says why not."""
    try:
        links = await read_links(session.metadata)
    except AquiferError as error:
        return {}, await _without_metadata(session, "The logins of links", error)
    return {link.name: link.key_id for link in links if link.key_id}, []


async def rewrap_key(
    session: Session, key_id: str, progress: Progress = unobserved
) -> tuple[Outcomes[Rewrapped], int, int]:
    """Rewraps the segments, WAL files and journal mirror objects that need a key.

    Returns:
        The outcome for the segments, and the numbers of rewrapped WAL files and mirror objects.

    Raises:
        UsageError: The key is unknown or still active.
    """
    active, _ = await _active_keys(session)
    if key_id in active:
        raise UsageError(
            f"key {key_id!r} is still active; activate another on every storage service first"
        )
    stored = [segment async for segment in session.storage.stored_segments("", _WHOLE_STORE_S)]
    segments = [segment.metadata for segment in stored if segment.key_id == key_id]
    # The id may be misspelt only if no segment uses it. If segments use a key that the key ring
    # lacks, the rewrap of each segment reports that.
    if not segments:
        await require_known_key(session, key_id)
    outcomes = await rewrap_segments(session, segments, progress)
    response = await session.storage.rewrap_wal_files.within(_WHOLE_STORE_S)(key_id=key_id)
    return outcomes, response.rewrapped, response.mirror_objects


async def rewrap_trash(session: Session, key_id: str) -> int:
    """Rewraps the segments in the trash, and returns their number.

    Call it after `rewrap_key`, since segments move there.
    """
    response = await session.storage.rewrap_trash.within(_WHOLE_STORE_S)(key_id=key_id)
    return response.rewrapped


async def _active_keys(session: Session) -> tuple[set[str], list[str]]:
    """Returns the ids of the keys that the storage replicas encrypt new data with.

    It asks the replicas named in `--storage`, and all others that report to the metadata service.
    The second result has a sentence for each of the others that could not be asked.
    """
    named = (await session.by_address()).storage_replicas
    active = set(await in_parallel(map(_active_key, named)))
    try:
        others, missed = await _other_replicas(session, named), []
    except AquiferError as error:
        others, missed = [], await _without_metadata(session, "Other storage replicas", error)

    async def ask(replica: Replica) -> None:
        """Adds the replica's active key to `active`, or the cause of the failure to `missed`."""
        if replica.host == socket.gethostname() or is_exposed(replica.address):
            try:
                active.add(await _active_key(session.storage_at(replica.address)))
                return
            except AquiferError as error:
                cause = error.message
        else:
            cause = "it listens only on the loopback of its host"
        remedy = "Name it in --storage, from a host that reaches it."
        if replica.state == SILENT:
            remedy = f"If it is gone for good, run `aquifer services forget {shell_arguments(replica.address)}`."
        missed.append(f"The active key of {replica.name} is unknown: {cause}. {remedy}")

    await in_parallel(map(ask, others))
    # A replica that does not encrypt answers with an empty key id.
    return active - {""}, sorted(missed)


async def _active_key(storage: Storage) -> str:
    """Returns an empty string for a replica that does not encrypt."""
    return (await storage.get_capabilities()).active_key_id


async def _other_replicas(session: Session, named: Sequence[Storage]) -> list[Replica]:
    """Returns the storage replicas in the roster that may be running, except for those in `named`.

    The roster is the metadata service's list of the replicas that report to it.
    """
    replicas = list(map(replica_from_pb, (await session.metadata.describe_roster()).replicas))
    named_in_roster = [
        replica_at(replicas, Role.STORAGE, address, await resolved(address), socket.gethostname())
        for address in (storage.address for storage in named)
    ]
    return [
        replica
        for replica in replicas
        if replica.service == Role.STORAGE and replica not in named_in_roster
        if replica.state != STOPPED and not replica.is_replaced
    ]


async def _without_metadata(session: Session, subject: str, error: AquiferError) -> list[str]:
    """Returns a sentence that `subject` was not examined, because the metadata service failed.

    Returns no sentence if the storage services run without a metadata service, because there is
    then nothing to examine. A service that uses one reports `verifies_store`.
    """
    for storage in session.storage_replicas:
        if (await storage.get_capabilities()).verifies_store:
            return [f"{subject} were not examined: {error.message}."]
    return []
