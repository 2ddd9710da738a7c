"""What a broker offers its clients, and which of other brokers' offers it lacks.

An *offer* is a property of a listener on which clients may rely, such as its protocol or a SASL
mechanism. A broker states its offers in its registration. An offer holds only what a client of the
listener sees or sends in the clear, and nothing that depends on a password.
"""

from collections.abc import Collection, Iterable
from enum import StrEnum
from typing import Final, NamedTuple, Self

from aquifer_core.cluster_metadata.topology import INTER_BROKER_ENDPOINT, BrokerInfo
from aquifer_core.upgrade.level import ClusterLevel

OFFERS: Final = "offers="
"""Followed by the text of an `Offer`, it is a feature of a broker."""
ESTABLISHED_FEATURE: Final = "established"
"""Clients have used the broker, or it has matched brokers that they have used. New brokers are compared with it."""


class Kind(StrEnum):
    """The kinds of offers, each with a clause for a broker that lacks one.

    If a broker lacks the LISTENER or its PROTOCOL, that listener's other offers mean nothing.
    """

    lack: str

    def __new__(cls, word: str, lack: str = "") -> Self:
        member = str.__new__(cls, word)
        member._value_, member.lack = word, lack
        return member

    # fmt: off
    LISTENER = "listener", "it has no listener {listener}"
    PROTOCOL = "protocol", "its listener {listener} does not use {value}"
    ROUTABLE = "routable", "it advertises a loopback address for listener {listener}"
    REACHABLE = "reachable", "the address that it advertises for listener {listener} does not lead to that listener"
    VALID = "valid", "the certificate of its listener {listener} is out of date, or not for the advertised host"
    TRUSTED = "trusted", "the certificate of its listener {listener} fails its own trust store's check"
    AUTHORITY = "authority", "the certificate of its listener {listener} is not from the CA {value}"
    OPTIONAL_CERTIFICATE = "optional-certificate", "its listener {listener} requires a client certificate"
    CLIENT_AUTHORITY = "client-authority", "its listener {listener} takes no client certificates from the CA {value}"
    MECHANISM = "mechanism", "its listener {listener} does not enable {value}"
    ISSUER = "issuer", "its listener {listener} takes no tokens from the issuer {value}"
    AUDIENCE = "audience", "its listener {listener} takes no tokens for the audience {value}"
    USERS = "users", "its listener {listener} has no users from a file or from JAAS"
    # fmt: on


_RANKS: Final = {kind: rank for rank, kind in enumerate(Kind)}


class Offer(NamedTuple):
    """One thing on which the clients of a listener may rely."""

    listener: str
    kind: Kind
    value: str = ""

    @property
    def text(self) -> str:
        """The form in a feature."""
        return " ".join(self).rstrip()


def is_established(broker: BrokerInfo) -> bool:
    """Whether new brokers are compared with this one.

    A live broker of a release that states no offers always counts as established.
    """
    states_offers = ClusterLevel.known(broker.level).states_offers
    return broker.alive and (ESTABLISHED_FEATURE in broker.features or not states_offers)


def offers_of(broker: BrokerInfo) -> set[Offer]:
    """Returns a broker's offers: a LISTENER for each client endpoint, and those in its features.

    Kinds of offer that only a later release knows are left out.
    """
    names = {endpoint.listener for endpoint in broker.endpoints} - {INTER_BROKER_ENDPOINT}
    offers = {Offer(name, Kind.LISTENER) for name in names}
    for text in broker.feature_values(OFFERS):
        listener, _, rest = text.partition(" ")
        word, _, value = rest.partition(" ")
        if word in Kind:
            offers.add(Offer(listener, Kind(word), value))
    return offers


def common_offers(brokers: Collection[BrokerInfo]) -> set[Offer]:
    """Returns what all of the brokers offer.

    Clients cannot rely on more, so a listener can be added in a rolling restart.
    """
    return set.intersection(*map(offers_of, brokers)) if brokers else set()


def lacks(missing: Iterable[Offer]) -> list[str]:
    """Describes each missing offer in a clause, such as "it has no listener EXTERNAL".

    If a listener or its protocol is missing, that listener's further offers get no clause.
    """
    clauses, unusable_listeners = [], set()
    # The ranks follow the order of `Kind`, so missing listeners and protocols come first.
    for listener, kind, value in sorted(missing, key=lambda offer: (_RANKS[offer.kind], offer)):
        if listener not in unusable_listeners:
            clauses.append(kind.lack.format(listener=listener, value=value))
        if kind in (Kind.LISTENER, Kind.PROTOCOL):
            unusable_listeners.add(listener)
    return clauses
