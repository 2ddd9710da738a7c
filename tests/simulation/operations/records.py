"""Operations on records, transactions and groups."""

from aquifer_broker.protocol.versions import ApiKey

from simulation.machine.world import world
from simulation.model import excuses
from simulation.model.ledger import TOKEN, Fate
from simulation.operations.registry import operation, side_operation
from simulation.users.client import TIMEOUT, RefusedError, failure_of
from simulation.users.producer import Producer

PATIENCE_S = 12


def at_home(life):
    return ("--bootstrap", life.site.source.address("broker-1")) if life.is_linked else ()


@operation()
async def produce(life):
    file, records = world.root / f"{life.name}.txt", []

    def refill(outcome=None):
        """A repeated command gets new lines, because it would otherwise write some twice, as it says."""
        for record in records if outcome and outcome.code == 0 else ():
            record.fate = Fate.STORED
        records[:] = life.new_record(), life.new_record()
        file.write_bytes(b"".join(b"%b\t%b\n" % (each.key, each.token) for each in records))

    refill()
    options = ("--partition=0", "--key-separator=\t", *at_home(life))
    outcome = await life.command("produce", life.name, str(file), *options, then=refill)
    del life.log.records[-len(records) :]
    return outcome.code == 0


@side_operation
async def resend(life):
    return not await failure_of(life.resend(), PATIENCE_S)


@operation()
async def consume(life):
    def take(outcome):
        life.readers.take(TOKEN.findall(outcome.out.encode()))

    options = ("--group", life.readers.name, "--count=2", *at_home(life))
    return (await life.command("consume", life.name, *options, then=take)).code == 0


@operation("compacted", is_interrupted=False)
async def erase_key(life):
    keys = [each.key for each in life.log.stored if not each.partition] or [b"k0"]
    record = life.new_record(erasing=world.chance.choice(keys[:6]))
    return not await failure_of(life.send([record]), PATIENCE_S)


@operation(is_interrupted=False)
async def begin_transaction(life):
    if life.transaction:
        return False
    life.transaction = Producer(life.home, f"{life.name}-{next(life.numbers)}"), []
    if failure := await failure_of(life.write(*life.transaction), PATIENCE_S):
        await end_transaction(life, commit=False)
    return not failure


@operation("transaction", is_interrupted=False)
async def end_transaction(life, *, commit=None):
    """Mostly commits. If that fails, a new instance of the producer ends the transaction one way or the other."""
    if not life.transaction and not await begin_transaction(life):
        return False
    producer, records = life.transaction
    commit = world.chance.random() < 0.7 if commit is None else commit
    records = [each for each in records if each.fate is Fate.OPEN]
    commit &= bool(records)
    for record in records:
        record.fate, record.companions = (Fate.UNKNOWN, records) if commit else (Fate.ABORTED, ())
    failure = await failure_of(producer.end(commit=commit), PATIENCE_S)
    for record in records if commit and not failure else ():
        record.fate = Fate.STORED
    if not failure or not await failure_of(producer.start(), PATIENCE_S):
        life.transaction = None
    return not failure


@operation("bucket", is_interrupted=False)
async def delete_records(life):
    """Deletes the older half of the first partition."""
    log = life.log
    offsets = sorted(each.offset for each in log.stored if not each.partition and each.offset)
    start = offsets[len(offsets) // 2] if offsets else 0
    doomed = [e for e in log.records if not e.partition and (e.offset is None or e.offset < start)]
    allowed = excuses.ask_to_delete(log, doomed, life.site.places.survey)
    topics = [{"name": life.name, "partitions": [{"partition_index": 0, "offset": start}]}]
    request = life.home.to_leader(
        life.name, 0, ApiKey.DELETE_RECORDS, 2, topics=topics, timeout=TIMEOUT
    )
    failure = await failure_of(request, PATIENCE_S)
    if not failure and not life.is_linked:
        life.claim(lambda: all(e.offset >= start for e in log.reading[0].records), "DeleteRecords")
        excuses.deletion_confirmed(each for each in doomed if each.offset is not None)
    if isinstance(failure, RefusedError) and not life.site.is_impaired:
        excuses.deletion_refused(allowed)
    return not failure


@operation(is_interrupted=False)
async def rewind_group(life):
    def forget(outcome):
        if outcome.code == 0:
            excuses.group_rewound(life.readers, life.log)

    return (
        await life.command(*reset(life, "--to-earliest"), *at_home(life), then=forget)
    ).code == 0


@operation()
async def skip_group(life):
    def skip(_outcome):
        excuses.ask_to_skip(life.readers, life.log.records)

    def has_nothing_left():
        places = life.log.found
        old = (places[token] for token in before if token in places)
        return life.is_linked or all(offset < life.readers.offsets.get(n, 0) for n, offset in old)

    before, words = life.log.found, (*reset(life, "--to-latest"), *at_home(life))
    return (await life.command(*words, done=has_nothing_left, then=skip)).code == 0


def reset(life, where):
    return "groups", "reset", life.readers.name, "--topic", life.name, where, "--apply"


@operation(is_interrupted=False)
async def delete_group(life):
    """Deletes the group or its offsets, so that it reads everything again."""
    name, count = life.readers.name, len(life.log.topic.partitions)
    topics = [{"name": life.name, "partitions": [{"partition_index": n} for n in range(count)]}]
    api = world.chance.choice([ApiKey.DELETE_GROUPS, ApiKey.OFFSET_DELETE])
    request = life.home.to_coordinator(
        name, api, 0, groups_names=[name], group_id=name, topics=topics
    )
    if not (failure := await failure_of(request, PATIENCE_S)) and life.log.is_live:
        excuses.group_rewound(life.readers, life.log)
    return not failure
