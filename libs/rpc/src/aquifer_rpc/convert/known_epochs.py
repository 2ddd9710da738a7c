"""Shortens a log's description by omitting the leader epochs that the caller already knows.

A log whose start offset does not move gains epochs with every rollout, and needs them all for
truncation and for reading its segments. So the caller sends a fingerprint of the epochs that it
knows (their count, and the first and last entry), and the broker returns only the later ones.
"""

from dataclasses import replace

from aquifer.broker.v1 import broker_log_service_pb2 as pb
from aquifer.common.v1 import partition_pb2
from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.remote_log.local_log import LogDescription, LogQuery

from aquifer_rpc.convert import broker_log

Epochs = tuple[LeaderEpochEntry, ...]


def query_with_known_epochs(query: LogQuery, known: Epochs) -> pb.DescribeLog:
    """Builds a request for a log's description that says which epochs the caller knows.

    `known` may come from an earlier description by any broker.
    """
    message = broker_log.log_query_to_pb(query)
    if known:
        message.known_epochs.CopyFrom(_identity(known, len(known)))
    return message


def description_without_known_epochs(
    tip: TopicIdPartition, log: LogDescription | None, known: pb.KnownEpochs
) -> pb.LogDescription:
    """Converts a log's description, and omits the leader epochs that the caller already knows.

    `known` is the fingerprint of the caller's epochs. If the log's first `known.count` epochs do
    not have the same fingerprint, no epoch is omitted.
    """
    if log is None or not 0 < known.count <= len(log.leader_epochs):
        return broker_log.log_description_to_pb(tip, log)
    if _identity(log.leader_epochs, known.count) != known:
        return broker_log.log_description_to_pb(tip, log)
    later = log.leader_epochs[known.count :]
    message = broker_log.log_description_to_pb(tip, replace(log, leader_epochs=later))
    message.omits_known_epochs = True
    return message


def description_with_known_epochs(
    message: pb.LogDescription, known: Epochs
) -> LogDescription | None:
    """Converts a log's description, and restores the `known` epochs if the broker has omitted them."""
    log = broker_log.log_description_from_pb(message)
    if log is None or not message.omits_known_epochs:
        return log
    epochs = LeaderEpochCache(known)
    for entry in log.leader_epochs:
        epochs.assign(entry.epoch, entry.start_offset)
    return replace(log, leader_epochs=epochs.entries)


def _identity(epochs: Epochs, count: int) -> pb.KnownEpochs:
    """Returns the fingerprint of the first `count` epochs: their count, and the first and last entry."""
    first, last = (
        partition_pb2.LeaderEpochEntry(epoch=entry.epoch, start_offset=entry.start_offset)
        for entry in (epochs[0], epochs[count - 1])
    )
    return pb.KnownEpochs(count=count, first=first, last=last)
