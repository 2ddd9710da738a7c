"""Drains and removes brokers.

A drain marks a broker so that it gets no new replicas, and moves its replicas to other brokers.
After a rebuild of the database, a broker may have logs of a topic in the trash that it does not
host yet. Such unhosted logs cannot be moved.
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import InvalidRequestError

from aquifer_admin.cluster.lookup import no_such_broker
from aquifer_admin.moves import operation
from aquifer_admin.moves.execution import mark_drained
from aquifer_admin.moves.load import BrokerLoad, drained_brokers, read_broker_loads
from aquifer_admin.moves.plan import Goal
from aquifer_admin.moves.proposal import Proposal, propose
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata, Snapshot

_HOSTING_S: Final = 15.0
"""How long the cluster may need to host the topics in the trash, once all brokers are back from a rebuild."""
_POLL_S: Final = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Drain:
    """How far a drain has got, and what its brokers hold now, as far as that is known."""

    proposal: Proposal
    outcome: operation.Outcome
    brokers: list[BrokerLoad]


async def drain_brokers(
    session: Session,
    broker_ids: Sequence[int],
    throttle: int | None,
    watcher: operation.Watcher | None,
    *,
    apply: bool,
) -> Drain:
    """Marks brokers as drained and moves their replicas away. Without `apply`, only previews that.

    With a `watcher`, it waits until the moves have ended or stalled. A broker with unhosted logs is
    reported as an error and omitted from the result's brokers.

    Raises:
        RemoteResourceNotFoundError: A broker is not registered.
        InvalidRequestError: The other brokers cannot take the replicas.
    """
    unhosted = await _await_hosting(session.metadata, broker_ids, _HOSTING_S if apply else 0)
    snapshot = await session.metadata.snapshot()
    brokers = await _loads_of(session, snapshot, broker_ids)
    goal = Goal(drained=_with_disk(brokers) | drained_brokers(snapshot))
    proposal = await propose(session, snapshot, goal, throttle)
    if apply:
        for broker_id in _with_disk(brokers):
            await mark_drained(session.metadata, broker_id, drained=True)
        outcome = await operation.carry_out(session, proposal, watcher)
        loads = await read_broker_loads(session, await session.metadata.snapshot(), sizes=False)
        brokers = [load for load in loads if load.broker_id in broker_ids]
        if not (outcome.moving or outcome.errors):
            # All moves have succeeded, so a replica that is left was added during the drain.
            outcome = replace(outcome, errors=list(_new_replica_errors(brokers)))
    else:
        outcome = await operation.preview(session, snapshot, proposal)
    outcome = replace(outcome, errors=[*outcome.errors, *_unhosted_errors(unhosted)])
    brokers = [broker for broker in brokers if broker.broker_id not in unhosted]
    return Drain(proposal=proposal, outcome=outcome, brokers=brokers)


async def keep_brokers(
    session: Session, broker_ids: Sequence[int], *, apply: bool
) -> tuple[operation.Cancellation, list[int]]:
    """Undoes a drain: unmarks the brokers, and cancels the moves that remove replicas from them.

    Returns those moves, and the brokers that were marked as drained. Changes nothing without
    `apply`.
    """
    snapshot = await session.metadata.snapshot()
    kept = _with_disk(await _loads_of(session, snapshot, broker_ids))
    marked = sorted(kept & drained_brokers(snapshot))
    if apply:
        for broker_id in marked:
            await mark_drained(session.metadata, broker_id, drained=False)
    cancelled = await operation.cancel_moves(
        session,
        snapshot,
        lambda move: any(
            broker_id in move.original_replicas and broker_id not in move.target_replicas
            for broker_id in kept
        ),
        apply=apply,
    )
    return cancelled, marked


async def remove_broker(session: Session, broker_id: int) -> None:
    """Deletes a broker's registration and dynamic settings.

    Raises:
        RemoteResourceNotFoundError: it is not registered.
        InvalidRequestError: it is stateless, has replicas or is running.
    """
    snapshot = await session.metadata.snapshot()
    [broker] = await _loads_of(session, snapshot, [broker_id])
    if broker.stateless:
        raise InvalidRequestError(f"broker {broker_id} is stateless; stopping it removes it")
    if broker.replicas:
        trashed = [
            topic.name
            for topic in snapshot.hidden_topics
            if not is_coordinated(topic.configs)
            and any(broker_id in info.replicas for info in topic.partitions)
        ]
        trash_note = f", also of {trashed[0]!r} in the trash" if trashed else ""
        raise InvalidRequestError(
            f"broker {broker_id} still has {counted(broker.replicas, 'replica')}{trash_note};"
            f" first run `aquifer brokers drain {broker_id} --apply`"
        )
    if broker.state != "down":
        raise InvalidRequestError(
            f"broker {broker_id} is running; stop it first, or after a crash wait for its lease to expire"
        )
    await session.metadata.remove_broker(broker_id=broker_id)


async def _await_hosting(
    metadata: Metadata, broker_ids: Collection[int], patience_s: float
) -> dict[int, str]:
    """Waits up to `patience_s` until the brokers host their logs of topics in the trash.

    A plan sees those logs only once they are hosted. Returns, for each broker that still has
    unhosted logs, the name of one such topic.
    """
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + patience_s
    while True:
        # `saved_on` lists the brokers that have logs of the topic and do not host them yet.
        unhosted = {
            broker_id: topic.name
            for page in await metadata.list_trashed_topics()
            for topic in page.topics
            for broker_id in topic.saved_on
            if broker_id in broker_ids
        }
        if not unhosted or now_s() >= until_s:
            return unhosted
        await asyncio.sleep(_POLL_S)


def _unhosted_errors(unhosted: Mapping[int, str]) -> Iterator[str]:
    for broker_id, name in sorted(unhosted.items()):
        yield (
            f"broker {broker_id} has logs of topic {name!r}, which is in the trash and cannot be "
            "moved before brokers host it again after the rebuild; run this again in a minute. If "
            "it lasts, restore the topic, or erase it with `aquifer trash empty TOPIC`"
        )


async def _loads_of(
    session: Session, snapshot: Snapshot, broker_ids: Sequence[int]
) -> list[BrokerLoad]:
    loads = await read_broker_loads(session, snapshot, sizes=False)
    return [_find(loads, broker_id) for broker_id in dict.fromkeys(broker_ids)]


def _with_disk(brokers: Sequence[BrokerLoad]) -> frozenset[int]:
    return frozenset(broker.broker_id for broker in brokers if not broker.stateless)


def _find(loads: Sequence[BrokerLoad], broker_id: int) -> BrokerLoad:
    for load in loads:
        if load.broker_id == broker_id:
            return load
    raise no_such_broker(broker_id, (load.broker_id for load in loads))


def _new_replica_errors(brokers: Sequence[BrokerLoad]) -> Iterator[str]:
    for broker in brokers:
        if broker.replicas:
            replicas = counted(broker.replicas, "replica")
            yield f"broker {broker.broker_id} has got {replicas} meanwhile; run this again"
