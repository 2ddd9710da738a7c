"""Parses a JSON Web Key Set (RFC 7517), and chooses the key for a token."""

import json
from collections.abc import Iterator
from typing import Any, Final

import jwt
from aquifer_core.bounds.connections import SIGNING_KEYS

_ALGORITHMS_BY_KIND: Final = {
    "RSA": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "EC P-256": ("ES256",),
    "EC P-384": ("ES384",),
    "EC P-521": ("ES512",),
    "OKP Ed25519": ("EdDSA",),
    "OKP Ed448": ("EdDSA",),
}
ALGORITHMS: Final = tuple(
    {name: 0 for algorithms in _ALGORITHMS_BY_KIND.values() for name in algorithms}
)
"""The accepted signature algorithms. HMAC is excluded, because whoever can read the key set could sign with it."""

_PUBLIC_MEMBERS: Final = ("kty", "crv", "n", "e", "x", "y")
_MIN_RSA_BITS: Final = 2048


class KeySet:
    """The keys that can verify signatures. Others are skipped, as the RFC asks."""

    def __init__(self, document: bytes = b'{"keys": []}') -> None:
        """Raises `ValueError` if it is no key set, and `InvalidRequestError` if it has too many keys."""
        try:
            entries = json.loads(document)["keys"]
        except (ValueError, RecursionError, TypeError, KeyError):
            entries = None
        if not isinstance(entries, list):
            raise ValueError('its content is not a JSON object with a list of "keys"')
        SIGNING_KEYS.check(len(entries))
        self._keys: dict[tuple[str | None, str], jwt.PyJWK] = {}
        for entry in entries:
            for key in _verifiers(entry):
                # As in Kafka, a token without a key id gets the first key for its algorithm.
                for key_id in (entry.get("kid"), None):
                    self._keys.setdefault((key_id, key.algorithm_name), key)
        self.ids: Final = frozenset(key_id for key_id, _ in self._keys)
        """The key ids. A set that is not empty includes None, for tokens without a key id."""

    def key(self, key_id: str | None, algorithm: str) -> jwt.PyJWK | None:
        """The key with that id, if it is meant for the algorithm."""
        return self._keys.get((key_id, algorithm))


def _verifiers(entry: Any) -> Iterator[jwt.PyJWK]:
    try:
        is_for_signatures = entry.get("use", "sig") == "sig" and "verify" in entry.get(
            "key_ops", ["verify"]
        )
        if not is_for_signatures or not isinstance(entry.get("kid", ""), str):
            return
        public = {name: entry[name] for name in _PUBLIC_MEMBERS if name in entry}
        kind = f"{entry['kty']} {entry.get('crv', '')}".strip()
        for algorithm in _ALGORITHMS_BY_KIND[kind]:
            if entry.get("alg", algorithm) == algorithm:
                key = jwt.PyJWK(public, algorithm)
                if kind != "RSA" or key.key.key_size >= _MIN_RSA_BITS:
                    yield key
    except (jwt.PyJWTError, AttributeError, KeyError, TypeError, ValueError):
        return
