"""Finds what needs each encryption key, and moves it to the active one."""

from collections import Counter
from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import AquiferError, PreconditionError

from aquifer_admin.links.status import read_links
from aquifer_admin.output.errors import UsageError
from aquifer_admin.output.progress import Progress, unobserved
from aquifer_admin.segments.each_segment import Outcomes
from aquifer_admin.segments.rewrapping import Rewrapped, rewrap_segments
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import if_supported
from aquifer_admin.services.storage import Storage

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
    """What needs each key. `active` has the keys that any storage service wrote with before or after the count, and `notices` what was not examined."""

    active: list[str]
    references: list[References]
    notices: list[str]

    def needs(self, key_id: str) -> bool:
        """Whether the key must be kept."""
        return key_id in self.active or any(row.key_id == key_id for row in self.references)


async def read_key_usage(session: Session, progress: Progress = unobserved) -> KeyUsage:
    """Reads every manifest in the store, and the links.

    Raises:
        PreconditionError: a storage service is too old to report its active key.
    """
    active = await _active_keys(session)
    counts: Counter[tuple[str, str]] = Counter()
    examples: dict[tuple[str, str], str] = {}
    advance = progress("reading manifests", None)
    storage = await _newest_replica(session)
    async with storage.list_key_references.within(_WHOLE_STORE_S).open() as references:
        async for reference in references:
            counts[reference.key_id, reference.kind] += 1
            examples.setdefault((reference.key_id, reference.kind), reference.object_key)
            advance(1)
    logins, notices = await read_link_keys(session)
    for name, key_id in logins.items():
        counts[key_id, "link login"] += 1
        examples.setdefault((key_id, "link login"), name)
    return KeyUsage(
        active=sorted(active | await _active_keys(session)),
        references=[
            References(key_id=key_id, kind=kind, objects=count, example=examples[key_id, kind])
            for (key_id, kind), count in sorted(counts.items())
        ],
        notices=notices,
    )


async def read_link_keys(session: Session) -> tuple[dict[str, str], list[str]]:
    """Returns the key of each link's login by the link's name, or else a notice.

    Keys can be retired without the metadata service, because a login can always be given again.
    """
    try:
        links = await read_links(session.metadata)
    except AquiferError as error:
        return {}, [f"The logins of links were not examined: {error.message}."]
    return {link.name: link.key_id for link in links if link.key_id}, []


async def rewrap_key(
    session: Session, key_id: str, progress: Progress = unobserved
) -> tuple[Outcomes[Rewrapped], int, int]:
    """Rewraps all that needs a key. Returns the segments, and the numbers of WAL files and mirror objects.

    Raises:
        UsageError: the key is still active.
    """
    if key_id in await _active_keys(session):
        raise UsageError(
            f"key {key_id!r} is still active; activate another on every storage service first"
        )
    stored = await session.storage.stored_segments("", _WHOLE_STORE_S)
    segments = [segment.metadata for segment in stored if segment.key_id == key_id]
    outcomes = await rewrap_segments(session, segments, progress)
    storage = await _newest_replica(session)
    response = await if_supported(storage.rewrap_wal_files.within(_WHOLE_STORE_S)(key_id=key_id))
    if response is None:  # such a service has neither WAL files nor a mirror
        return outcomes, 0, 0
    return outcomes, response.rewrapped, response.mirror_objects


async def rewrap_trash(session: Session, key_id: str) -> int:
    """Rewraps the segments in the trash, and returns their number. Call it after `rewrap_key`, since segments move there."""
    storage = await _newest_replica(session)
    response = await if_supported(storage.rewrap_trash.within(_WHOLE_STORE_S)(key_id=key_id))
    return response.rewrapped if response else 0


async def _newest_replica(session: Session) -> Storage:
    """Chooses the newest storage replica. During an upgrade, an older one would overlook the mirror objects and the trash of a newer one."""
    ranks = {}
    for storage in session.storage_replicas:
        found = await storage.get_capabilities()
        ranks[storage] = (found.has_trash, found.knows_mirror_keys)
    return max(ranks, key=ranks.__getitem__)


async def _active_keys(session: Session) -> set[str]:
    active = set()
    for storage in session.storage_replicas:
        response = await storage.get_capabilities()
        if response.active_key_id:
            active.add(response.active_key_id)
        elif response.encryption != "none":
            raise storage.located(
                PreconditionError("this version does not report its active key; upgrade it")
            )
    return active
