"""The rule that decides whether a broker takes work, given how it differs from the established brokers."""

from collections.abc import Collection, Sequence
from math import inf
from typing import Final

from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.health.offers import is_established

_ABSENCE_S: Final = 60.0
"""How long the established brokers may be away, as for a restart, before one that differed from
them takes their place.
"""


class Standing:
    """One broker's standing in its cluster.

    A broker is *held back*, *serving* or *established*, and starts held back. Its *differences* are
    what all established brokers offer clients and it lacks, such as a listener or a user's
    password. It becomes established when a comparison finds no differences. If no established
    broker is alive, it becomes established once a client has used it; a broker that had differed
    must also wait a minute for the others to return. A serving broker takes work without being
    established, because of one of the first two exceptions below, or because no established broker
    has answered the comparison of users.

    A broker that differs is held back, so that a slip in its file harms no client. Three exceptions
    keep the cluster going:

    - Only brokers that clients have used set the standard. Where there are none, every broker
      serves.
    - It serves while the differing brokers outnumber the established ones, and those have become
      fewer. That is the second half of a rolling restart. Merely adding brokers, however many, does
      not do it.
    - Once established, it is never judged again, so a change of files moves nothing.

    The cost is that a deliberate removal looks like a mistake, so a rolling restart that removes a
    listener leaves up to half of the brokers held back. See "A new broker judges itself" in
    docs/internals/decisions.md.

    Attributes:
        is_held_back: It must stay withdrawn.
        differences: Why clients of the established brokers may be unable to use it.
    """

    def __init__(self) -> None:
        self.is_established = False
        self.is_held_back = True
        self.differences: Sequence[str] = ()
        self.has_had_client = False
        # The most established brokers seen at once; infinite if this broker started without any.
        self._peak_established = 0.0
        # The monotonic time at which the established brokers vanished while this one differed.
        self._last_differed_s = -inf

    def serve_unjudged(self) -> None:
        """Lets the broker work until its differences are known. Established brokers that do not answer may be dead."""
        self.differences, self.is_held_back = (), False

    def judge(
        self, others: Collection[BrokerInfo], differences: Sequence[str] | None, now_s: float
    ) -> None:
        """Updates the standing from a comparison with the established brokers.

        Args:
            others: The other live brokers.
            differences: What this broker lacks of the established ones; None if not known yet.
            now_s: The monotonic time.
        """
        established_count = sum(map(is_established, others))
        self._peak_established = max(self._peak_established, established_count)
        if self.is_established:
            return
        if not established_count:
            self._judge_without_established(now_s)
            return
        if differences is None:
            return
        self.differences = differences or ()
        self.is_established = not differences
        # The 1 is this broker.
        differing_count = 1 + sum(bool(other.differences) for other in others)
        # In the second half of a rolling restart, the differing brokers outnumber the established
        # ones, and the established ones have become fewer.
        is_taking_over = (
            differing_count > established_count and established_count < self._peak_established
        )
        self.is_held_back = not (self.is_established or is_taking_over)

    def _judge_without_established(self, now_s: float) -> None:
        """Lets this broker serve while no established broker is alive to compare it with.

        It becomes established once a client has used it. If it differed from the established
        brokers, they may only be restarting, so it also waits `_ABSENCE_S` for their return.
        """
        if self.differences:
            self._last_differed_s, self.has_had_client = now_s, False
        if not self._peak_established:
            # Among brokers that start together, the first to get a client must not overrule the
            # rest. With an infinite peak, a differing majority serves even though the established
            # brokers have not become fewer.
            self._peak_established = inf
        self.differences, self.is_held_back = (), False
        self.is_established = self.has_had_client and now_s >= self._last_differed_s + _ABSENCE_S
