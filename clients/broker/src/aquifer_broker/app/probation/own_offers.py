"""Derives this broker's offers from its settings and files.

An *offer* is one thing on which a listener's clients may rely, such as a SASL mechanism or a CA. A
broker *states* its offers in its registration, and *honours* some more without stating them.
`reached` names the listeners whose advertised addresses are known to lead to this broker.
"""

from collections.abc import Collection
from itertools import accumulate
from typing import Final

from aquifer_core.cluster_metadata.topology import Endpoint
from aquifer_core.health.offers import Kind, Offer
from aquifer_rpc.auth.exposure import is_loopback

from aquifer_broker.app.probation.certificates import Terms, certificate_terms
from aquifer_broker.config.security import ListenerSecurity
from aquifer_broker.security.components import Security

_MAX_OFFER_BYTES: Final = 900
_MAX_STATED_BYTES: Final = 16 * 1024


class OwnOffers:
    """The offers of the advertised listeners, which follow the files as they are reloaded."""

    def __init__(self, security: Security, endpoints: Collection[Endpoint]) -> None:
        self._security = security
        self._endpoints = endpoints
        self._certificates: dict[str, tuple[object, Terms]] = {}

    def texts(self, reached: Collection[str]) -> list[str]:
        """Returns the stated offers as texts for the registration.

        An offer that is not printable ASCII or would exceed the size limits is left out, and so is
        not required of other brokers.
        """
        stated = sorted(self._terms(reached).stated)
        # The listeners themselves are in the registration already, as its endpoints.
        texts = [offer.text for offer in stated if offer.kind is not Kind.LISTENER]
        texts = [text for text in texts if len(text) <= _MAX_OFFER_BYTES and _is_plain(text)]
        running_totals = accumulate(map(len, texts))
        return [
            text
            for text, total in zip(texts, running_totals, strict=True)
            if total <= _MAX_STATED_BYTES
        ]

    def missing(self, required: Collection[Offer], reached: Collection[str]) -> set[Offer]:
        """Returns the offers in `required` that this broker neither states nor honours."""
        stated, honoured = self._terms(reached)
        return {offer for offer in set(required) - stated - honoured if not self._ignores(offer)}

    def _terms(self, reached: Collection[str]) -> Terms:
        """Collects the stated and the honoured offers of all advertised listeners."""
        terms = Terms(set(), set())
        for endpoint in self._endpoints:
            name = endpoint.listener
            listener = self._security.config.listeners[name]
            users = self._security.users.get(name)
            facts = {
                Kind.LISTENER: True,
                Kind.ROUTABLE: not is_loopback(endpoint.host),
                Kind.REACHABLE: name in reached,
                Kind.USERS: users is not None and bool(users.client_passwords),
            }
            terms.stated.update(Offer(name, kind) for kind, holds in facts.items() if holds)
            terms.stated.add(Offer(name, Kind.PROTOCOL, listener.protocol))
            terms.stated.update(Offer(name, Kind.MECHANISM, each) for each in listener.jaas)
            if oauth := listener.oauth:
                terms.stated.update(Offer(name, Kind.AUDIENCE, each) for each in oauth.audience)
                if oauth.issuer:
                    terms.stated.add(Offer(name, Kind.ISSUER, oauth.issuer))
            if listener.has_tls:
                stated, honoured = self._of_certificates(listener, endpoint.host)
                terms.stated.update(stated)
                terms.honoured.update(honoured)
        return terms

    def _of_certificates(self, listener: ListenerSecurity, host: str) -> Terms:
        """Returns the offers of a listener's certificates, which are cached until its stores are reloaded."""
        tls, known = self._security.tls[listener.name], self._certificates.get(listener.name)
        if known is None or known[0] is not tls.stores:
            terms = certificate_terms(listener.name, tls, host, listener.client_auth)
            known = self._certificates[listener.name] = tls.stores, terms
        return known[1]

    def _ignores(self, offer: Offer) -> bool:
        """Whether the offer is about an OAuth issuer or audience, and the listener does not check that claim."""
        listener = self._security.config.listeners.get(offer.listener)
        if listener is None or listener.oauth is None:
            return False
        expected = {Kind.ISSUER: listener.oauth.issuer, Kind.AUDIENCE: listener.oauth.audience}
        return not expected.get(offer.kind, True)


def _is_plain(text: str) -> bool:
    return text.isascii() and text.isprintable()
