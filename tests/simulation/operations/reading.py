"""Steps that give a life a share group, or a consumer at a read replica. Both then read in every round."""

import asyncio

from aquifer_broker.protocol.versions import ApiKey

from simulation.model.rules import TRUTH, Problem
from simulation.operations.registry import side_event, side_operation
from simulation.operations.settings import alter_by_request
from simulation.read_replica import ReadReplica
from simulation.users.client import TIMEOUT, Client, RefusedError, failure_of
from simulation.users.producer import Producer
from simulation.users.replica_consumer import ReplicaConsumer
from simulation.users.share_consumer import ShareConsumer


@side_event
async def start_replica(site):
    site.replica = ReadReplica(site.cluster)
    await site.replica.begin()


@side_event
async def crash_replica(site):
    site.replica.kill(*site.replica.names)
    await site.replica.start(*site.replica.names)


@side_operation
async def share(life):
    life.further_readers.append(ShareConsumer(life))
    return True


@side_operation
async def read_at_replica(life):
    """From now on the topic rolls at once, so that segments are added and merged in every round."""
    await alter_by_request(life, {"segment.ms": "1000"})
    life.further_readers.append(ReplicaConsumer(life))
    return True


@side_operation
async def change_at_replica(life):
    """Asks the replica for changes, which it must refuse. The model is not told, so any effect also breaks rule 1."""
    client, name = Client(life.site.replica), life.name
    if not (topic := await asyncio.wait_for(client.topic(name), 30)):
        return False
    ends = [{"name": name, "partitions": [{"partition_index": 0, "offset": -1}]}]
    named = [{"name": name, "topic_id": None}]
    requests = {
        "Produce": Producer(client).send(topic, 0, [(None, b"at the replica", ())]),
        "DeleteRecords": client.to_any(ApiKey.DELETE_RECORDS, 2, topics=ends, timeout=TIMEOUT),
        "DeleteTopics": client.to_any(ApiKey.DELETE_TOPICS, 6, topics=named, timeout=TIMEOUT),
    }
    for api, request in requests.items():
        if not isinstance(await failure_of(request, 10), RefusedError):
            life.report(Problem(TRUTH, "a read replica does not refuse a change", detail=api))
    return True
