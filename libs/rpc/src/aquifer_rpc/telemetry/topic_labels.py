"""The topic attribute of counters, with a limit on its distinct values."""

from collections.abc import Mapping
from typing import Final

from aquifer_core.bounds.text import METRIC_TOPICS

from aquifer_rpc.telemetry import semconv

_OTHER: Final = {semconv.TOPIC.key: "(other)"}


class TopicLabels(dict[str, Mapping[str, str]]):
    """Attributes by topic name.

    The SDK keeps a counter's series until the process ends, so a client that creates and deletes
    topics would add series without end.
    """

    def __missing__(self, topic: str) -> Mapping[str, str]:
        if len(self) >= METRIC_TOPICS.most:
            return _OTHER
        return self.setdefault(topic, {semconv.TOPIC.key: topic})


TOPIC_LABELS: Final = TopicLabels()
