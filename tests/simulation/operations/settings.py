"""Operations on a topic's settings, replicas and segments."""

import asyncio

from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.config.declared import declared_configs

from simulation import checks
from simulation.machine.world import world
from simulation.model import excuses, rules
from simulation.operations.registry import operation, side_operation
from simulation.users.client import failure_of

COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "1000", "segment.ms": "600000"}
COMPACTED = {"cleanup.policy": "compact,delete", "max.compaction.lag.ms": "3600000"}


def _ask_for(life, configs):
    """Tells the model of a change, and returns the policy with it."""
    life.wishes.update(configs.items())
    policy = life.policy({k: v for k, v in (life.log.configs | configs).items() if v})
    excuses.ask_for_policy(life.log, policy)
    return policy


async def alter(life, configs, *, is_final=False):
    """Runs `aquifer topics alter`. A value of None removes a config."""
    log, survey = life.log, life.site.places.survey
    before, after, deleted = log.excused.policies[0], None, []

    def is_set():
        stored, declared = life.log.configs, declared_configs(life.log.configs)
        return all(value in (stored.get(key), declared.get(key)) for key, value in configs.items())

    def delete_segments():
        if configs.get("remote.storage.enable") == "false":
            deleted.extend(excuses.ask_to_delete_segments(log, survey))

    def ask():
        nonlocal after
        after = _ask_for(life, configs)
        delete_segments()

    def note(outcome):
        if life.is_refusal(outcome):
            excuses.policy_refused(log)
            excuses.deletion_refused(deleted)
            return
        delete_segments()  # Copying went on while the command ran.
        life.hold_to_promise(outcome, excuses.apply_policies(log, survey))
        if excuses.ask_to_keep_less(log, before, after, survey) and after.is_copied:
            is_certain = outcome.code == 0 and not life.site.is_impaired
            if is_certain and not outcome.has_asked:
                symptom = "it ends a grace period without asking"
                life.report(rules.Problem(rules.TRUTH, symptom, detail=str(outcome)))

    options = (f"--set={k}={value}" if value else f"--unset={k}" for k, value in configs.items())
    words = "topics", "alter", life.name, *options
    outcome = await life.command(*words, done=is_set, is_final=is_final, first=ask, then=note)
    return outcome.code == 0


async def alter_by_request(life, configs):
    _ask_for(life, configs)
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
    return await alter(life, {"retention.ms": "1000"})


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
    configs = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
    return await alter(life, configs)


@side_operation
async def tier_and_keep(life):
    """Tiers a long segment that stays on the disks, so that its records outlast the end of tiering."""
    await alter_by_request(life, {"local.retention.ms": "-2"})
    for _ in range(8):
        await life.write()
    last = next(each for each in reversed(life.log.records) if not each.partition)
    await alter_by_request(life, {"segment.ms": "1000"})
    await asyncio.sleep(1.1)
    await life.write()
    await alter_by_request(life, {"segment.ms": TIERED["segment.ms"]})
    await asyncio.sleep(6)
    return bool(life.site.places.segments(last.token))


@side_operation
async def switch_tiering_twice(life):
    """Switches tiering off and on within one round, so that a broker that is away misses both."""
    if not await disable_tiering(life):
        return False
    for _ in range(4):  # It is refused until the segments are deleted.
        await asyncio.sleep(2)
        await checks.verify(life)
        if await enable_tiering(life):
            return True
    return False


@operation("replicas", is_interrupted=False)
async def make_leader_based(life):
    return await alter(life, {"diskless.enable": "true", "diskless.mode": "leader"}, is_final=True)


@operation("replicas")
async def convert(life):
    return await alter(life, COORDINATED, is_final=True)


@operation("converting", is_interrupted=False)
async def cancel_conversion(life):
    return await alter(life, {"diskless.mode": "leader"})


@operation(is_interrupted=False)
async def enable_compaction(life):
    return await alter(life, COMPACTED)


@operation()
async def add_partition(life):
    count = life.choice("partitions", len(life.log.topic.partitions) + 1)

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


@side_operation
async def accept_loss(life):
    """The operator gives up what is lost, without trying to heal it first."""
    await life.site.operator.run([["scrub", "--accept-loss", life.name]])
    return True


@operation("segments", is_interrupted=False)
async def lose_segment(life):
    places = life.site.places
    keys = sorted({key for each in life.log.stored for key in places.segments(each.token)})
    if keys:
        life.site.lose_object(world.chance.choice(keys))
    return bool(keys)
