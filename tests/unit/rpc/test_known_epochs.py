"""A description carries only the leader epochs that its caller lacks, and gives the caller all of them."""

import pytest
from aquifer.broker.v1.broker_log_service_pb2 import KnownEpochs
from aquifer_core.leader_epoch import LeaderEpochEntry
from aquifer_core.remote_log.local_log import LogQuery
from aquifer_rpc.convert import known_epochs
from fixtures.manager.tasks import TIP
from fixtures.manager.world import SimulatedLog

QUERY = LogQuery(topic_id_partition=TIP)
YEAR = tuple(LeaderEpochEntry(epoch, epoch * 10) for epoch in range(2000))


def described(epochs):
    log = SimulatedLog(TIP)
    log.epochs = epochs
    return log.describe(QUERY)


@pytest.mark.parametrize(
    ("epochs", "sent"),
    [
        (YEAR, 0),
        ((*YEAR, LeaderEpochEntry(2000, 20_000)), 1),
        (YEAR[:-1], 1999),
        ((*YEAR[:-1], LeaderEpochEntry(2000, 19_985)), 2000),
        ((*YEAR[1:], LeaderEpochEntry(2000, 20_000)), 2000),
        ((LeaderEpochEntry(0, 5), *YEAR[1:]), 2000),
        ((), 0),
    ],
    ids=["same", "new leader", "truncated", "diverged", "shifted", "start raised", "emptied"],
)
def test_only_a_known_beginning_is_omitted(epochs, sent):
    log, request = described(epochs), known_epochs.query_with_known_epochs(QUERY, YEAR)
    message = known_epochs.description_without_known_epochs(TIP, log, request.known_epochs)
    assert len(message.leader_epochs) == sent
    assert known_epochs.description_with_known_epochs(message, YEAR) == log


def test_a_request_without_known_epochs_gets_all():
    log = described(YEAR)
    message = known_epochs.description_without_known_epochs(TIP, log, KnownEpochs())
    assert len(message.leader_epochs) == len(YEAR)
    assert known_epochs.description_with_known_epochs(message, YEAR[:5]) == log
