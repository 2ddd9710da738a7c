"""Where the settings of a topic of the broker nodes come from."""

from aquifer_admin.cluster.topic_settings import Source, topic_settings
from aquifer_admin.services.metadata import Snapshot
from aquifer_core.cluster_metadata.defaults import ClusterDefault
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.declared import INTERNAL_KEYS, configs_to_store
from aquifer_core.ids import KafkaUuid


def settings(configs, properties, *defaults):
    topic = TopicInfo(
        topic_id=KafkaUuid.random(), name="t", partitions=(), configs=configs_to_store(configs)
    )
    found = topic_settings(Snapshot(version=0, defaults=defaults), topic, properties)
    return {setting.name: setting for setting in found}


def test_each_value_names_its_source():
    found = settings(
        {"diskless.enable": "true", "segment.ms": "5000", "aquifer.owner": "billing"},
        {
            "log.retention.hours": ("2", None),
            "log.roll.ms": ("9000", None),
            "compression.type": ("lz4", ""),
            "message.max.bytes": ("2000", "1"),
        },
        ClusterDefault(key="retention.ms", value="7200000"),
        ClusterDefault(key="cleanup.policy", value="delete"),
    )
    expected = {
        "segment.ms": ("5000", Source.TOPIC, None),
        "aquifer.owner": ("billing", Source.TOPIC, None),
        "remote.storage.enable": ("true", Source.IMPLIED, None),
        "retention.ms": ("7200000", Source.BROKER_FILE, "log.retention.hours"),
        "compression.type": ("lz4", Source.DYNAMIC_CLUSTER, "compression.type"),
        "max.message.bytes": ("2000", Source.DYNAMIC_BROKER, "message.max.bytes"),
        "cleanup.policy": ("delete", Source.DEFAULT, None),
        "message.timestamp.type": ("CreateTime", Source.DEFAULT, None),
    }
    assert {
        name: (found[name].value, found[name].source, found[name].broker_property)
        for name in expected
    } == expected
    assert not found.keys() & INTERNAL_KEYS


def test_a_disputed_default_shows_the_agreed_value_and_the_dispute():
    disputed = ClusterDefault(key="retention.ms", value="7200000", dispute="broker 2 has 1")
    properties = {"log.retention.ms": ("1", None)}
    setting = settings({}, properties, disputed)["retention.ms"]
    assert (setting.value, setting.source) == ("7200000", Source.AGREED)
    assert setting.warning == "broker 2 has 1"
    assert settings({"retention.ms": "5"}, properties, disputed)["retention.ms"].warning is None
