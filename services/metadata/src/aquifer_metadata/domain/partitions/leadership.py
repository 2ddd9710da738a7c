"""Election rules: pure transitions of one partition's state.

Invariant: every ISR member holds every committed record. A replica that may have lost records
leaves the ISR even if it is the last member. The next leader is then chosen by comparing logs, as
in the unclean recovery of KIP-966.

A leader keeps its partition until it loses its lease, its replica goes offline, it registers again,
or an election or a reassignment moves the leadership. The first *available* ISR member, one that
has a lease and is not offline, is then elected. If none is available, the partition has no leader
and waits in one of two states. While the ISR has members, it waits for one of them to return with
all its records. Once the ISR is empty, it waits for the log ends of the available replicas and of
every replica that may have the best log. The log with the highest leader epoch wins, and among
those the longest. An unclean election waits only for the available replicas. Every change of the
leader raises the leader epoch.

Logs are compared because brokers acknowledge records from the page cache, so when all replicas
crash together, the last ISR member is no more likely to be complete than the others. The cost is
that one former member which does not return keeps the partition offline until an unclean election.
See "Logs are compared when no replica is known to be complete" in docs/internals/decisions.md.

A leader that was chosen by comparing logs, and an only replica that may have lost records, is
`leader_recovering` (KIP-704): it takes no writes until it has reported the offset at which its log
resumes. The state belongs to the partition, so it outlasts crashes and further elections.

A partition's `directories` name the log directory of each replica. A broker that lacks the log
there reports its replica as *missing*, and does not create an empty log. Once a leader has flushed
its own log, the replica is *released*: it may start empty, and is refilled from the leader. Until
then a power cut can take records from the leader that only the missing log has, and a leader with a
lease may already be dead. Without a leader, the partition waits for the missing log, unless another
replica is known to be as complete, or until the operator gives the log up.

A partition's `last_known_isr` lists the former ISR members that may still hold every committed
record. They and the ISR together are the `possibly_complete` replicas.

`live` holds the brokers with a lease. `unclean` is the topic's `unclean.leader.election.enable`.
Each transition returns the partition's next state, which is an equal partition if there is nothing
to do. `_with_next_epochs` finishes a transition by raising the leader and partition epochs.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    UNKNOWN_DIRECTORY,
    BrokerInfo,
    IsrChange,
    PartitionInfo,
    ReplicaReport,
)
from aquifer_core.errors import (
    ConcurrentUpdateError,
    ErrorReason,
    InvalidRequestError,
    NotLeaderError,
    StaleLeaderEpochError,
)
from aquifer_core.upgrade.level import ClusterLevel


def created(
    number: int, replicas: tuple[int, ...], live: Collection[int], withdrawn: Collection[int] = ()
) -> PartitionInfo:
    """Returns a new, empty partition, whose ISR is its live replicas, or all if none is alive.

    The first live replica leads. A broker that has withdrawn from serving clients leads only if no
    other replica is alive.
    """
    live_replicas = _among(replicas, live)
    leader_candidates = _without(live_replicas, withdrawn) or live_replicas
    return PartitionInfo(
        partition=number,
        replicas=replicas,
        isr=live_replicas or replicas,
        leader=leader_candidates[0] if leader_candidates else NO_LEADER,
    )


def recovering(partition: PartitionInfo) -> PartitionInfo:
    """Marks a partition's ISR as unknown, so that all replicas' logs are compared before the next election."""
    if len(partition.replicas) == 1:
        return partition
    return replace(
        partition, leader=NO_LEADER, isr=(), last_known_isr=partition.replicas, log_ends={}
    )


def registered(
    partition: PartitionInfo, broker_id: int, live: Collection[int], *, intact: bool, unclean: bool
) -> PartitionInfo:
    """Applies a broker's registration. `intact` says that the broker has lost no record.

    The broker's previous process loses its roles, its replica counts as online, and a leader is
    elected if there is none. If the broker leads again it gets a new leader epoch, because its
    previous process may still be running.
    """
    after = _withdrawn(partition, {broker_id}, live, intact=intact)
    after = _elect_if_leaderless(_marked_online(after, {broker_id}), live, unclean=unclean)
    if after.leader == partition.leader == broker_id:
        after = replace(after, leader_epoch=after.leader_epoch + 1)
    return _with_next_epochs(partition, after)


def succeeded(partition: PartitionInfo, former: BrokerInfo, broker: BrokerInfo) -> PartitionInfo:
    """Updates `directories` when a broker's new process (`broker`) follows its `former` one.

    Call it before `registered`. A replica without an entry in `directories` may start with an
    empty log. That is unsafe if the new process lacks one of the former log directories, because
    the replica's log may be in that directory. So if the log may hold committed records, the
    replica gets the entry `UNKNOWN_DIRECTORY`. An entry that it already has stays.
    """
    broker_id = broker.broker_id
    if not ClusterLevel.known(broker.level).reports_directories:
        # A broker that reports no directories would let its entry go stale.
        return replace(partition, directories=_except(partition.directories, {broker_id}))
    has_lost_dir = not {*former.log_dirs} <= {*broker.log_dirs, UNKNOWN_DIRECTORY}
    # Stored by 0.7.0: the logs of a missing dir, marked only as offline.
    was_offline = (
        not ClusterLevel.known(former.level).reports_directories
        and broker_id in partition.offline_replicas
    )
    has_had_leader = partition.leader_epoch > 0 or partition.leader != NO_LEADER
    may_lack_log = has_lost_dir or was_offline
    if may_lack_log and has_had_leader and broker_id in partition.possibly_complete:
        return replace(
            partition, directories={broker_id: UNKNOWN_DIRECTORY, **partition.directories}
        )
    return partition


def fenced(
    partition: PartitionInfo, broker_ids: Collection[int], live: Collection[int], *, unclean: bool
) -> PartitionInfo:
    """Takes leadership and ISR membership from brokers that have lost or given up their leases."""
    after = _withdrawn(partition, broker_ids, live, intact=True)
    return _with_next_epochs(partition, _elect_if_leaderless(after, live, unclean=unclean))


def reported(
    partition: PartitionInfo,
    broker_id: int,
    report: ReplicaReport,
    live: Collection[int],
    *,
    unclean: bool,
    known_end: int = 0,
) -> PartitionInfo:
    """Applies a live broker's report on its replica, and elects a leader if there is none.

    A report from another leader epoch is ignored. `known_end` is the offset that the partition is
    known to have reached, which is recorded if the replica is missing.
    """
    if broker_id not in partition.replicas or report.leader_epoch != partition.leader_epoch:
        return partition
    if report.is_missing and broker_id not in partition.directories:
        return partition  # The replica has been released since the report.
    after = _with_log_location(_marked_online(partition, {broker_id}), broker_id, report, known_end)
    is_from_leader = (
        partition.leader == broker_id and partition.partition_epoch == report.partition_epoch
    )
    if report.is_flushed and is_from_leader:
        # The leader's log is on disk, so the missing replicas may start empty.
        after = _released(after, after.missing_replicas)
    if report.offline or report.is_missing:
        # The replica has no usable log, so it goes offline and loses its roles.
        offline = _among(after.replicas, {*after.offline_replicas, broker_id})
        after = _withdrawn(
            replace(after, offline_replicas=offline), {broker_id}, live, intact=False
        )
    elif report.log_end is not None and partition.leader == NO_LEADER:
        # The election compares the reported log ends.
        after = replace(after, log_ends={**after.log_ends, broker_id: report.log_end})
    elif report.resume_offset is not None and partition.leader == broker_id:
        # The recovering leader has said where its log resumes, so it may take writes.
        after = replace(after, leader_recovering=False, min_resume_offset=0)
    elif report.committed_without_last_known_isr and is_from_leader:
        # The former ISR members lack records that have been committed since they left.
        after = replace(after, last_known_isr=())
    return _with_next_epochs(partition, _elect_if_leaderless(after, live, unclean=unclean))


def given_up(
    partition: PartitionInfo, broker_id: int, live: Collection[int], *, unclean: bool
) -> PartitionInfo:
    """Stops waiting for the missing log of a broker's replica, if the partition has no leader.

    If that log may have been complete, the next leader must resume no lower than the offset that
    the partition is known to have reached, so that no offset is given out twice.
    """
    known_end = partition.missing_replicas.get(broker_id)
    if known_end is None or partition.leader != NO_LEADER:
        return partition
    after = _released(_withdrawn(partition, {broker_id}, live, intact=False), {broker_id})
    if broker_id in partition.possibly_complete:
        after = replace(after, min_resume_offset=max(after.min_resume_offset, known_end))
    return _with_next_epochs(partition, _elect_if_leaderless(after, live, unclean=unclean))


def reconfigured(
    partition: PartitionInfo, live: Collection[int], *, unclean: bool
) -> PartitionInfo:
    """Holds the election that a change of `unclean.leader.election.enable` may allow."""
    return _with_next_epochs(partition, _elect_if_leaderless(partition, live, unclean=unclean))


def tiered_again(
    partition: PartitionInfo, live: Collection[int], *, unclean: bool
) -> PartitionInfo:
    """Skips a leader epoch when a topic's tiering is turned on again.

    The skipped epoch makes managers and replicas forget what was copied to the store, even if they
    never saw that tiering was off.
    """
    after = replace(partition, leader_epoch=partition.leader_epoch + 2)
    return _with_next_epochs(partition, _elect_if_leaderless(after, live, unclean=unclean))


def elected(partition: PartitionInfo, live: Collection[int], *, unclean: bool) -> PartitionInfo:
    """Elects the first available ISR member or, with `unclean`, the best available log.

    Raises:
        NotLeaderError: No replica is eligible.
    """
    available = _available(partition, live)
    if in_sync := _among(available, partition.isr):
        return _with_next_epochs(partition, replace(partition, leader=in_sync[0]))
    if unclean and available:
        return _with_next_epochs(partition, _led_by_best_log(partition, available))
    raise NotLeaderError(
        f"partition {partition.partition} has no live in-sync replica"
        f" (replicas {list(partition.replicas)}, in sync {list(partition.isr)})"
    )


def elected_by_type(
    partition: PartitionInfo, live: Collection[int], *, unclean: bool
) -> PartitionInfo:
    """Applies Kafka's election of type UNCLEAN, or otherwise PREFERRED.

    Raises:
        NotLeaderError: No replica is eligible.
    """
    if unclean and partition.leader != NO_LEADER:
        return partition
    if not partition.replicas:
        raise NotLeaderError("no broker has been given the partition since the rebuild")
    preferred = partition.replicas[0]
    if not unclean and preferred not in _among(_available(partition, live), partition.isr):
        raise NotLeaderError(f"preferred replica {preferred} is unavailable or not in sync")
    return elected(partition, live, unclean=unclean)


def with_isr(partition: PartitionInfo, change: IsrChange, live: Mapping[int, int]) -> PartitionInfo:
    """Applies a leader's ISR change, which may complete a reassignment; `live` maps ids to epochs.

    Raises:
        NotLeaderError, StaleLeaderEpochError: The caller is not the leader in that epoch.
        ConcurrentUpdateError: The partition epoch is outdated, or an added member is ineligible.
        InvalidRequestError: A member is not a replica, or the leader is missing.
    """
    _check_leader(partition, change)
    members = set(change.isr)
    if members == set(partition.isr) and change.partition_epoch <= partition.partition_epoch:
        return partition  # The ISR is as requested, so a repeated request succeeds.
    if change.partition_epoch != partition.partition_epoch:
        raise ConcurrentUpdateError(
            f"partition epoch is {partition.partition_epoch}, the change is based on {change.partition_epoch}"
        )
    if not members <= set(partition.replicas) or change.broker_id not in members:
        raise InvalidRequestError(
            f"in-sync replicas {sorted(members)} must be among {list(partition.replicas)} and include the leader"
        )
    for added in _without(members, partition.isr):
        if added not in _available(partition, live):
            raise ConcurrentUpdateError(f"broker {added} is not alive, or its replica is offline")
        # `change.broker_epochs` has the broker epoch with which each follower has fetched, if known.
        if change.broker_epochs.get(added, live[added]) != live[added]:
            raise ConcurrentUpdateError(f"broker {added} has registered again since it fetched")
    after = replace(
        _with_isr_members(partition, members), leader_recovering=False, min_resume_offset=0
    )
    return _with_next_epochs(partition, _finish_reassignment(after, live))


def reassigned(
    partition: PartitionInfo, target: tuple[int, ...], live: Collection[int]
) -> PartitionInfo:
    """Starts a move to other replicas; the old ones stay until the new ones are in sync."""
    if target == (partition.target_replicas or partition.replicas):
        return partition
    after = replace(
        partition,
        replicas=target + _without(partition.replicas, target),
        target_replicas=target,
        original_replicas=partition.original_replicas or partition.replicas,
    )
    return _with_next_epochs(partition, _finish_reassignment(after, live))


def reassignment_cancelled(partition: PartitionInfo, live: Collection[int]) -> PartitionInfo:
    """Cancels an ongoing reassignment, which returns the partition to its original replicas.

    Raises:
        InvalidRequestError: Committed records may exist only on the new replicas.
    """
    original = partition.original_replicas
    if not original:
        return partition
    possibly_complete_new_replicas = _without(partition.possibly_complete, original)
    available_in_sync_originals = _among(
        _available(partition, live), _among(original, partition.isr)
    )
    if possibly_complete_new_replicas and not available_in_sync_originals:
        raise InvalidRequestError(
            f"cancelling could lose records: wait until one of the original replicas {list(original)} is in sync",
            reason=ErrorReason.INVALID_REPLICATION_FACTOR,
        )
    return _with_next_epochs(partition, _reduced_to(partition, original, live))


def _withdrawn(
    partition: PartitionInfo, broker_ids: Collection[int], live: Collection[int], *, intact: bool
) -> PartitionInfo:
    """Returns the partition with these brokers removed from its leadership, ISR and log ends.

    `intact` says that the brokers have lost no record. Intact brokers stay in the ISR if no other
    member is live, so that they can lead again when they return.

    The only replica of a partition always stays in the ISR. If it is not intact, the partition
    becomes `leader_recovering`.
    """
    isr = _without(partition.isr, broker_ids)
    is_only_replica = len(partition.replicas) == 1
    if is_only_replica or (intact and not _among(isr, live)):
        isr = partition.isr
    return replace(
        _with_isr_members(partition, isr),
        leader=NO_LEADER if partition.leader in broker_ids else partition.leader,
        log_ends=_except(partition.log_ends, broker_ids),
        leader_recovering=partition.leader_recovering or (is_only_replica and not intact),
    )


def _marked_online(partition: PartitionInfo, broker_ids: Collection[int]) -> PartitionInfo:
    """Returns the partition with these brokers' replicas neither offline nor missing."""
    return replace(
        partition,
        offline_replicas=_without(partition.offline_replicas, broker_ids),
        missing_replicas=_except(partition.missing_replicas, broker_ids),
    )


def _with_log_location(
    partition: PartitionInfo, broker_id: int, report: ReplicaReport, known_end: int
) -> PartitionInfo:
    """Records what a report says about the replica's log: erased, missing, or in which directory.

    A missing replica is recorded with `known_end`, the offset that the partition is known to have
    reached.
    """
    if report.is_erased:
        return replace(partition, directories=_except(partition.directories, {broker_id}))
    if report.is_missing:
        return replace(
            partition, missing_replicas={**partition.missing_replicas, broker_id: known_end}
        )
    if report.directory:
        return replace(
            partition, directories={**partition.directories, broker_id: report.directory}
        )
    return partition


def _released(partition: PartitionInfo, broker_ids: Collection[int]) -> PartitionInfo:
    """Lets these brokers' replicas start with empty logs.

    They leave `directories` and `last_known_isr`, so nothing relies on their logs until they are in
    sync.
    """
    return replace(
        _marked_online(partition, broker_ids),
        directories=_except(partition.directories, broker_ids),
        last_known_isr=_without(partition.last_known_isr, broker_ids),
    )


def _with_isr_members(partition: PartitionInfo, isr: Collection[int]) -> PartitionInfo:
    """Sets the ISR, and keeps the other possibly complete replicas in `last_known_isr`."""
    former = _without(partition.possibly_complete, isr)
    return replace(
        partition,
        isr=_among(partition.replicas, isr),
        last_known_isr=_among(partition.replicas, former),
    )


def _elect_if_leaderless(
    partition: PartitionInfo, live: Collection[int], *, unclean: bool
) -> PartitionInfo:
    """Elects a leader if the partition has none; returns it unchanged if it must keep waiting.

    The first available ISR member is elected. Without one, the available replica with the best log
    is elected, once the log ends that must be compared have been reported. A clean election does so
    only if the ISR is empty and no missing log is needed.
    """
    if partition.leader != NO_LEADER:
        return partition
    available = _available(partition, live)
    if in_sync := _among(available, partition.isr):
        with_leader = replace(_with_isr_members(partition, in_sync), leader=in_sync[0])
        return _finish_reassignment(with_leader, live)
    awaits_isr_member = bool(partition.isr) and not unclean
    if not available or awaits_isr_member:
        return partition
    if not unclean and _needs_missing_log(partition):
        return partition
    # A clean election also waits for the log ends of unavailable replicas that may have the best
    # log. A missing replica has no log end to report. An only replica needs no comparison.
    contenders = () if unclean else _without(_possibly_best(partition), partition.missing_replicas)
    must_report = {*available, *contenders}
    if len(partition.replicas) > 1 and not must_report <= partition.log_ends.keys():
        return partition
    return _finish_reassignment(_led_by_best_log(partition, available), live)


def _needs_missing_log(partition: PartitionInfo) -> bool:
    """Returns whether a missing log may be the only one with some committed records.

    `missing_replicas` maps each missing replica to the offset that the partition is known to have
    reached. The missing log is needed if every reported log ends below that offset. On both sides,
    only the members of `last_known_isr` count.
    """
    members, missing = partition.last_known_isr, partition.missing_replicas
    ends = (partition.log_ends[replica].offset for replica in _among(members, partition.log_ends))
    highest_reported_end = max(ends, default=-1)
    return any(highest_reported_end < missing[replica] for replica in _among(members, missing))


def _possibly_best(partition: PartitionInfo) -> tuple[int, ...]:
    """Returns the replicas that may have the best log.

    They are the members of `last_known_isr` if one of those has reported a log with records, and
    otherwise all replicas. A log without records reports the leader epoch -1.
    """
    ends = partition.log_ends
    has_records = any(
        ends[replica].leader_epoch >= 0 for replica in _among(partition.last_known_isr, ends)
    )
    return partition.last_known_isr if has_records else partition.replicas


def _led_by_best_log(partition: PartitionInfo, available: tuple[int, ...]) -> PartitionInfo:
    """Makes the available replica with the best log the recovering leader and the only ISR member.

    Logs are compared by three criteria, in this order:

    1. The log reaches the offset up to which records are known to be committed.
    2. It has the highest leader epoch. That is the epoch of its last record, or a later epoch in
       which the replica was in sync.
    3. It is the longest.

    If no replica has reported its log end, the first available replica leads.
    """
    ends = {
        replica: partition.log_ends[replica] for replica in _among(available, partition.log_ends)
    }
    # A log emptied by retention has the leader epoch -1, but everything below its end was committed.
    committed_offset = max((end.offset for end in ends.values() if end.leader_epoch < 0), default=0)
    epochs = {replica: max(end.leader_epoch, end.synced_epoch) for replica, end in ends.items()}
    leader = max(
        ends,
        key=lambda replica: (
            ends[replica].offset >= committed_offset,
            epochs[replica],
            ends[replica].offset,
        ),
        default=available[0],
    )
    # After a database rebuild the logs know higher epochs than the metadata.
    epoch = max([partition.leader_epoch, *epochs.values()])
    return replace(
        _with_isr_members(partition, {leader}),
        leader=leader,
        leader_epoch=epoch,
        leader_recovering=True,
    )


def _finish_reassignment(partition: PartitionInfo, live: Collection[int]) -> PartitionInfo:
    """Ends an ongoing reassignment once the added replicas are in sync and no redundancy would be lost.

    No redundancy is lost if the target has as many in-sync replicas as the original set, or if the
    whole target is in sync. At least one target replica must be in sync. Until these conditions
    hold and the partition has a leader, the partition is returned unchanged.
    """
    target = partition.target_replicas
    if not target or partition.leader == NO_LEADER:
        return partition
    if _without(partition.adding_replicas, partition.isr):
        return partition  # An added replica is not in sync yet.
    required = min(len(target), len(_among(partition.original_replicas, partition.isr)))
    if len(_among(target, partition.isr)) < max(required, 1):
        return partition
    return _reduced_to(partition, target, live)


def _reduced_to(
    partition: PartitionInfo, replicas: tuple[int, ...], live: Collection[int]
) -> PartitionInfo:
    """Ends a reassignment with `replicas` as the partition's replicas, and forgets all others.

    If the leader is among those removed, a clean election follows.
    """
    removed = _without(partition.replicas, replicas)
    after = replace(
        partition,
        replicas=replicas,
        target_replicas=(),
        original_replicas=(),
        leader=partition.leader if partition.leader in replicas else NO_LEADER,
        log_ends=_except(partition.log_ends, removed),
    )
    after = _released(_with_isr_members(after, after.isr), removed)
    return _elect_if_leaderless(after, live, unclean=False)


def _with_next_epochs(before: PartitionInfo, after: PartitionInfo) -> PartitionInfo:
    """Returns `after` with the epochs that its change from `before` calls for.

    Any change raises the partition epoch, except one of `directories` alone. A change of the leader
    also raises the leader epoch, and discards the reported log ends.
    """
    # A leader without an entry in `directories` runs the previous version of Aquifer. It never
    # reports the flush for which missing replicas wait, so they may start empty at once.
    if after.missing_replicas and after.leader not in (NO_LEADER, *after.directories):
        after = _released(after, after.missing_replicas)
    if after == before:
        return before
    have_only_directories_changed = after.directories != before.directories and (
        before == replace(after, directories=before.directories)
    )
    if have_only_directories_changed:
        return after  # A new partition epoch would fail the leader's pending ISR change.
    if after.leader != before.leader:
        after = replace(after, leader_epoch=after.leader_epoch + 1, log_ends={})
    return replace(after, partition_epoch=before.partition_epoch + 1)


def _check_leader(partition: PartitionInfo, change: IsrChange) -> None:
    """Raises unless the ISR change comes from the current leader, in the current leader epoch."""
    if change.leader_epoch < partition.leader_epoch:
        raise StaleLeaderEpochError(
            f"leader epoch {change.leader_epoch} is stale; the current epoch is {partition.leader_epoch}",
            metadata={"given": str(change.leader_epoch), "current": str(partition.leader_epoch)},
        )
    if change.leader_epoch > partition.leader_epoch or change.broker_id != partition.leader:
        raise NotLeaderError(
            f"broker {change.broker_id} does not lead partition {partition.partition}"
            f" in epoch {change.leader_epoch}",
            reason=ErrorReason.NOT_LEADER,
        )


def _available(partition: PartitionInfo, live: Collection[int]) -> tuple[int, ...]:
    return _without(_among(partition.replicas, live), partition.offline_replicas)


def _among(broker_ids: Iterable[int], allowed: Collection[int]) -> tuple[int, ...]:
    return tuple(broker_id for broker_id in broker_ids if broker_id in allowed)


def _without(broker_ids: Iterable[int], excluded: Collection[int]) -> tuple[int, ...]:
    return tuple(broker_id for broker_id in broker_ids if broker_id not in excluded)


def _except[T](by_broker: Mapping[int, T], excluded: Collection[int]) -> dict[int, T]:
    return {key: value for key, value in by_broker.items() if key not in excluded}
