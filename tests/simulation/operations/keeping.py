"""Changes of the settings that decide what is kept.

Each has two steps: `set_NAME`, and `reset_NAME`, which takes it back.
"""

from functools import partial
from typing import NamedTuple

from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.config.topic import TOPIC_DEFINITIONS

from simulation.model import excuses
from simulation.model.policy import GRACE, GRACE_S, HOUR_S
from simulation.operations.registry import side_event, side_operation
from simulation.operations.settings import alter


class Setting(NamedTuple):
    """Some topic configs, and the states that they matter to.

    A setting of the cluster is made with the brokers' defaults for those configs, or else with
    `options` of a `service`.
    """

    configs: dict[str, str]
    states: tuple[str, ...]
    service: str | None = None
    options: dict | None = None


_TIERED = ("tiered", "merged", "in_wal_files")
_ANY = ("classic", "tiered", "rolled")
_COMPACTED = ("compacted", "compacted_on_disks")
_OF_BOTH = {
    "retention_time": Setting({"retention.ms": "60000"}, _ANY),
    "retention_size": Setting({"retention.bytes": "1"}, _ANY),
    "remote_time": Setting({"remote.log.retention.minutes": "1"}, _TIERED),
    "remote_size": Setting({"remote.log.retention.bytes": "1"}, _TIERED),
    "local_limits": Setting(
        {"local.retention.ms": "1", "local.retention.bytes": "1"},
        ("classic", "tiered", "leader_based"),
    ),
    "compaction": Setting(
        {
            "cleanup.policy": "compact",
            "max.compaction.lag.ms": "60000",
            "delete.retention.ms": "1000",
        },
        ("classic", "rolled", *_COMPACTED),
    ),
    "compaction_lag": Setting({"min.compaction.lag.ms": "3600000"}, _COMPACTED),
}
OF_TOPICS = _OF_BOTH | {
    "no_trash": Setting({"aquifer.trash.enable": "false"}, ("classic", *_TIERED)),
    "no_expiration": Setting({"aquifer.expiration.paused": "true", "retention.ms": "1000"}, _ANY),
    "no_copies": Setting(
        {"remote.log.copy.disable": "true", "local.retention.ms": "-2"}, ("tiered",)
    ),
    "no_tiering": Setting(
        {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}, ("tiered",)
    ),
}


def _grace(seconds):
    options = {"remote_log": {"undelete_grace_s": seconds}}
    return Setting({GRACE: str(seconds)}, _TIERED, "metadata", options)


OF_CLUSTERS = {f"default_{name}": each for name, each in _OF_BOTH.items()} | {
    "no_grace": _grace(0),
    "short_grace": _grace(HOUR_S),
    "long_grace": _grace(2 * GRACE_S),
    "final_topics": _grace(0)._replace(options={"remote_log": {"final_deletion_topics": "t.*"}}),
    "manager_time": _OF_BOTH["remote_time"]._replace(
        service="manager", options={"retention_minutes": 1}
    ),
    "manager_size": _OF_BOTH["remote_size"]._replace(
        service="manager", options={"retention_bytes": 1}
    ),
}


@side_operation
async def use_defaults(life):
    return await alter(life, {"retention.ms": None, "local.retention.ms": None})


@side_event
async def misconfigure_broker(site):
    """Until the round's end, one broker's file has a retention that nobody wants for the cluster."""

    async def restart(properties):
        site.cluster.options["broker-1"] = properties
        await site.cluster.stop("broker-1")
        await site.cluster.start("broker-1")

    await restart({"log.retention.ms": "1000"})
    site.repairs.append(partial(restart, {}))


async def _set(setting, life):
    life.former_configs = life.log.configs
    return await alter(life, setting.configs)


async def _reset(setting, life):
    return await alter(life, {key: life.former_configs.get(key) for key in setting.configs})


async def _change_cluster(setting, site, *, is_set):
    site.defaults = setting.configs if is_set else {}
    for life in site.lives:
        for log in life.logs:
            excuses.ask_for_policy(log, life.policy(log.configs))
    if setting.service:
        site.cluster.options[setting.service] = setting.options if is_set else {}
        await site.cluster.stop(setting.service)
        await site.cluster.start(setting.service)
        return
    entries = [
        {
            "name": TOPIC_DEFINITIONS[key].synonyms[0],
            "config_operation": int(not is_set),
            "value": value,
        }
        for key, value in setting.configs.items()
    ]
    resources = [{"resource_type": 4, "resource_name": "", "configs": entries}]
    await site.client.to_any(
        ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, resources=resources, validate_only=False
    )


for _name, _setting in OF_TOPICS.items():
    side_operation(partial(_set, _setting), f"set_{_name}")
    side_operation(partial(_reset, _setting), f"reset_{_name}")
for _name, _setting in OF_CLUSTERS.items():
    side_event(partial(_change_cluster, _setting, is_set=True), f"set_{_name}")
    side_event(partial(_change_cluster, _setting, is_set=False), f"reset_{_name}")
