"""Operations on a topic's settings, replicas and segments."""

from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.config.declared import declared_configs

from simulation import checks, rules
from simulation.machine.world import world
from simulation.operations.registry import operation
from simulation.users.client import failure_of

COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "1000", "segment.ms": "600000"}
COMPACTED = {"cleanup.policy": "compact,delete", "max.compaction.lag.ms": "3600000"}


async def alter(life, configs, **options):
    def is_set():
        stored, declared = life.log.configs, declared_configs(life.log.configs)
        return all(value in (stored.get(key), declared.get(key)) for key, value in configs.items())

    words = (
        f"--set={key}={value}" if value else f"--unset={key}" for key, value in configs.items()
    )
    outcome = await life.command("topics", "alter", life.name, *words, done=is_set, **options)
    return outcome.code == 0


async def alter_by_request(life, configs):
    entries = [
        {"name": key, "config_operation": 0, "value": value} for key, value in configs.items()
    ]
    resources = [{"resource_type": 2, "resource_name": life.name, "configs": entries}]
    await life.site.client.to_any(
        ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, resources=resources, validate_only=False
    )


@operation("bucket")
async def shorten_retention(life):
    """The operator means days, and types a number of milliseconds."""
    return await alter(life, {"retention.ms": "1000"}, deletes=life.log.records)


@operation("bucket", is_interrupted=False)
async def lengthen_retention(life):
    if not (failure := await failure_of(alter_by_request(life, {"retention.ms": "-1"}), 4)):
        life.claim(lambda: life.log.configs["retention.ms"] == "-1", "IncrementalAlterConfigs")
    return not failure


@operation("replicas", is_interrupted=False)
async def enable_tiering(life):
    return await alter(life, TIERED | {"segment.ms": "1000"})


@operation("tiered")
async def disable_tiering(life):
    """Afterwards the topic is an untiered one, whose retention is final."""
    places, records = life.site.places, life.log.records
    configs = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}

    def tiered():
        return [each for each in records if places.is_tiered(each.token) or each.disaster]

    # Copying goes on while the command runs.
    is_done = await alter(
        life, configs, deletes=tiered(), then=lambda _: life.allow_deletion(life.log, tiered())
    )
    if is_done:  # Otherwise the next check would apply the trash to what expires from now on.
        checks.expire(life, life.log)
        life.log.configs = life.log.configs | configs
    for record in records if life.log.configs.get("diskless.enable") != "true" else ():
        # A copy may be unfinished for as long as a disk has its records.
        is_tiered = places.is_tiered(record.token) and not places.is_on_disk(life.log, record.token)
        if record.kept_until_s and not is_tiered:
            record.give_up()
    return is_done


@operation("replicas", is_interrupted=False)
async def make_leader_based(life):
    return await alter(life, {"diskless.enable": "true"}, is_final=True)


@operation("replicas")
async def convert(life):
    return await alter(life, COORDINATED, is_final=True)


@operation("converting", is_interrupted=False)
async def cancel_conversion(life):
    return await alter(life, {"diskless.mode": None})


@operation(is_interrupted=False)
async def enable_compaction(life):
    """The command says if erasure by compaction shortens the time of deleted records that the topic still holds."""
    places = life.site.places
    held = [
        each
        for each in life.log.records
        if each.kept_until_s and (places.segments(each.token) or not places.is_tiered(each.token))
    ]

    def shorten(outcome):
        is_said = (
            "ends the grace period" in outcome.text or rules.promised_s(outcome.text) is not None
        )
        for record in held if is_said else ():
            record.give_up()

    return await alter(life, COMPACTED, then=shorten)


@operation()
async def add_partition(life):
    count = len(life.log.topic.partitions) + 1

    def is_added():
        return len(life.log.topic.partitions) >= count

    words = "topics", "alter", life.name, f"--partitions={count}"
    return (await life.command(*words, done=is_added, is_final=True)).code == 0


@operation("replicas", is_interrupted=False)
async def move_replicas(life):
    count = min(len(life.log.topic.partitions[0].replica_nodes), 2)
    return await life.site.operator.reassign(life.name, 0, world.chance.sample([1, 2, 3], count))


@operation("bucket")
async def pause(life):
    return (await life.command("partitions", "pause", life.name, "--reason=a test")).code == 0


@operation("bucket")
async def resume(life):
    """Ends a pause of the topic's tasks, and then one of its expiration."""
    outcome = await life.command("partitions", "resume", life.name)
    await life.command("metadata", "confirm", "--topic", life.name, "--apply")
    return outcome.code == 0


@operation("bucket")
async def heal(life):
    """Scrubs the topic, and runs one of its tasks."""
    outcome = await life.command("scrub", life.name, "--heal", "--run-timeout=20s")
    task = world.chance.choice(["copy", "expiration", "rewrite"])
    await life.command("partitions", "run-task", life.name, "0", task)
    return outcome.code == 0


@operation("segments", is_interrupted=False)
async def lose_segment(life):
    places = life.site.places
    keys = sorted({key for each in life.log.stored for key in places.segments(each.token)})
    if keys:
        life.site.lose_object(world.chance.choice(keys))
    return bool(keys)
