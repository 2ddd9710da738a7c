"""Merges what a request names more than once, in the APIs where one name can cost much work or a long answer."""

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Any, Final

from aquifer_broker.protocol.codec import Request
from aquifer_broker.protocol.versions import ApiKey

_Key = Callable[[Any], Hashable]

_TOPIC: Final = attrgetter("topic_key")


@dataclass(frozen=True, slots=True)
class _Names:
    """Describes where a request names things: in the array `field`, whose items `key` identifies.

    Each item may have an inner array, `inner_field`, whose elements `inner_key` identifies; an
    example is the partitions of a topic. With `empty_is_all`, an empty inner array selects
    everything.

    Of repeated items, the first determines the position and the last the values, as in Kafka's
    maps.
    """

    field: str
    key: _Key
    inner_field: str | None = None
    inner_key: _Key = lambda item: item
    empty_is_all: bool = False

    def has_repeats(self, items: Sequence[Any]) -> bool:
        """Returns whether an item, or an element of one item's inner array, occurs twice."""
        if len(items) > 1 and len(set(map(self.key, items))) < len(items):
            return True
        if self.inner_field is not None:
            for item in items:
                inner = getattr(item, self.inner_field) or ()
                if len(inner) > 1 and len(set(map(self.inner_key, inner))) < len(inner):
                    return True
        return False

    def merged(self, items: Sequence[Any]) -> tuple[Any, ...]:
        by_key: dict[Hashable, list[Any]] = {}
        for item in items:
            by_key.setdefault(self.key(item), []).append(item)
        return tuple(map(self._merge_repeats, by_key.values()))

    def _merge_repeats(self, repeats: Sequence[Any]) -> Any:
        """Returns the last repeat of an item, with the union of the inner arrays of all its repeats."""
        if self.inner_field is None:
            return repeats[-1]
        arrays = [getattr(repeat, self.inner_field) for repeat in repeats]
        if self.empty_is_all and not all(arrays):
            arrays = []  # One repeat selects everything, so the merged item must too.
        inner = {self.inner_key(element): element for array in arrays for element in array}
        return replace(repeats[-1], **{self.inner_field: tuple(inner.values())})


_NAMES: Final[Mapping[ApiKey, _Names]] = {
    ApiKey.FETCH: _Names("topics", _TOPIC, "partitions", attrgetter("partition")),
    ApiKey.METADATA: _Names("topics", _TOPIC),
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: _Names("topics", _TOPIC),
    ApiKey.DESCRIBE_PRODUCERS: _Names("topics", _TOPIC, "partition_indexes"),
    ApiKey.DESCRIBE_LOG_DIRS: _Names("topics", _TOPIC, "partitions"),
    ApiKey.DESCRIBE_CONFIGS: _Names(
        "resources",
        attrgetter("resource_type", "resource_name"),
        "configuration_keys",
        empty_is_all=True,
    ),
}


def without_repeats(request: Request[Any]) -> Request:
    """The request with each topic, partition or resource named once."""
    names = _NAMES.get(request.api_key)
    if names is None or not names.has_repeats(items := getattr(request.body, names.field) or ()):
        return request
    return replace(request, body=replace(request.body, **{names.field: names.merged(items)}))
