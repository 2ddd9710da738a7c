"""A consumer group and a share group of one member each. The brokers keep their positions."""

from confluent_kafka import Consumer, KafkaException, ShareConsumer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from history.clients import CLIENT, closing_in_time

BROKER_PROPERTIES = {
    "group.share.heartbeat.interval.ms": "1000",
    "group.share.min.heartbeat.interval.ms": "1000",
    "group.share.session.timeout.ms": "6000",
    "group.share.min.session.timeout.ms": "6000",
    "group.share.record.lock.duration.ms": "5000",
    "group.share.min.record.lock.duration.ms": "5000",
    # A record that reaches the limit is skipped by design.
    "group.share.delivery.count.limit": "10",
}
_PACE_S = 0.5
"""Each poll costs a database commit."""


class Groups:
    """Records every delivery in the `delivered` of the partition's history."""

    def __init__(self, topic, histories):
        self._topic = topic
        self._histories = histories
        for history in histories:
            history.delivered = {"consumer group": [], "share group": []}

    def configure(self, admin, timeout_s):
        entry = ConfigEntry(
            "share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET
        )
        group = ConfigResource(
            ResourceType.GROUP, f"{self._topic}-share", incremental_configs=[entry]
        )
        admin.incremental_alter_configs([group])[group].result(timeout_s)

    def consume(self, bootstrap, stopping):
        settings = {
            **self._settings(bootstrap, "group"),
            "auto.offset.reset": "earliest",
            "auto.commit.interval.ms": 1000,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 1000,
            "fetch.min.bytes": 100_000,
            "fetch.wait.max.ms": int(_PACE_S * 1000),
        }
        with closing_in_time(Consumer(settings)) as consumer:
            consumer.subscribe([self._topic])
            while not stopping.is_set():
                self._record("consumer group", consumer.consume(1000, _PACE_S))

    def share(self, bootstrap, stopping):
        with ShareConsumer(self._settings(bootstrap, "share")) as consumer:
            consumer.subscribe([self._topic])
            while not stopping.is_set():
                try:
                    messages = consumer.poll(_PACE_S)
                except KafkaException as error:
                    if error.args[0].fatal():
                        raise
                    messages = []
                self._record("share group", messages)
                # A backlog is drained without pauses.
                stopping.wait(_PACE_S if len(messages) < 100 else 0)

    def _settings(self, bootstrap, kind):
        return {
            **CLIENT,
            "bootstrap.servers": bootstrap,
            "group.id": f"{self._topic}-{kind}",
            "socket.timeout.ms": 10_000,
        }

    def _record(self, group, messages):
        for message in messages:
            if message.error() is None:
                history = self._histories[message.partition()]
                history.delivered[group].append(
                    (message.offset(), int(message.value()), len(history.at_risk))
                )
