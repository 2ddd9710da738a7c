"""Parses a JSON Web Key Set (RFC 7517), and chooses the key for a token.

A key's *members* are the fields of its JSON object, as in the RFC.
"""

import base64
import hashlib
import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import jwt
from aquifer_core.bounds.connections import SIGNING_KEYS
from aquifer_core.text.escaping import shortened
from jwt.utils import base64url_decode, base64url_encode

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
_COORDINATE_BYTES: Final = {"EC P-256": 32, "EC P-384": 48, "EC P-521": 66}
THUMBPRINTS: Final = {"x5t": "sha1", "x5t#S256": "sha256"}
"""The members of a key or of a token's header that name the key's certificate, with their hash algorithms."""

type Thumbprints = tuple[tuple[str, str], ...]
"""Pairs of a member of `THUMBPRINTS` and its value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Key:
    """A usable key, with a verifier for each of its algorithms."""

    thumbprints: Mapping[str, str]
    verifiers: Mapping[str, jwt.PyJWK]


class _UnusableKeyError(Exception):
    """A key cannot verify signatures. The message gives the reason."""


class KeySet:
    """The keys that can verify signatures. Others are skipped, as the RFC asks.

    Attributes:
        ids: The key ids. A set that is not empty includes None, for tokens without a key id.
        skipped: The name of each skipped key, and the reason.
    """

    def __init__(self, document: bytes = b'{"keys": []}') -> None:
        """Parses a key set's JSON document.

        Raises:
            ValueError: The document is not a key set.
            InvalidRequestError: It has too many keys.
        """
        try:
            entries = json.loads(document)["keys"]
        except ValueError, RecursionError, TypeError, KeyError:
            entries = None
        if not isinstance(entries, list):
            raise ValueError('its content is not a JSON object with a list of "keys"')
        SIGNING_KEYS.check(len(entries))
        self._keys: dict[str | None, list[_Key]] = {}
        self.skipped: Final[list[tuple[str, str]]] = []
        for position, entry in enumerate(entries, start=1):
            given = entry if isinstance(entry, dict) else {}
            members = {name: value for name, value in given.items() if value is not None}
            try:
                key = _parse(members)
            except _UnusableKeyError as error:
                name = shortened(str(members.get("kid", f"number {position}")))
                self.skipped.append((name, str(error)))
                continue
            # Every key is also listed under None, for tokens that name no key id.
            for key_id in {members.get("kid"), None}:
                self._keys.setdefault(key_id, []).append(key)
        self.ids: Final = frozenset(self._keys)

    def has(self, key_id: str | None, thumbprints: Thumbprints = ()) -> bool:
        """Whether a key has that id and those thumbprints."""
        return any(self._matching(key_id, thumbprints))

    def key(
        self, key_id: str | None, algorithm: str, thumbprints: Thumbprints = ()
    ) -> jwt.PyJWK | None:
        """The first key with that id and those thumbprints that is meant for the algorithm."""
        found = (key.verifiers.get(algorithm) for key in self._matching(key_id, thumbprints))
        return next(filter(None, found), None)

    def _matching(self, key_id: str | None, thumbprints: Thumbprints) -> Iterator[_Key]:
        """Yields the keys that a token may mean. As in Kafka, a key without a thumbprint matches any."""
        for key in self._keys.get(key_id, ()):
            if all(key.thumbprints.get(name, value) == value for name, value in thumbprints):
                yield key


def _parse(members: Mapping[str, Any]) -> _Key:
    """Returns the key that the members describe, or raises `_UnusableKeyError`."""
    try:
        uses = members.get("key_ops", ["verify"])
        if members.get("use", "sig") != "sig" or "verify" not in uses:
            raise _UnusableKeyError("its use or key_ops is not for signatures")
        if not isinstance(members.get("kid", ""), str):
            raise _UnusableKeyError("its kid is not a string")
        return _Key(thumbprints=_thumbprints(members), verifiers=_verifiers(members))
    except jwt.PyJWTError, AttributeError, LookupError, TypeError, ValueError:
        # The library's text may quote the key, which may have private members.
        raise _UnusableKeyError("a member is missing or malformed") from None


def _verifiers(members: Mapping[str, Any]) -> dict[str, jwt.PyJWK]:
    """Returns a verifier for each accepted algorithm that suits the key, from its public members.

    Raises:
        _UnusableKeyError: The key's type or algorithm is not accepted, or an RSA key is too short.
    """
    # The key type, followed by the curve unless it is RSA. An example is "EC P-256".
    kind = "RSA" if members["kty"] == "RSA" else f"{members['kty']} {members.get('crv')}"
    if kind not in _ALGORITHMS_BY_KIND:
        raise _UnusableKeyError(f"its kty and crv are not one of {', '.join(_ALGORITHMS_BY_KIND)}")
    public = {name: members[name] for name in _PUBLIC_MEMBERS if name in members}
    if length := _COORDINATE_BYTES.get(kind):
        # Coordinates are padded to their exact length, because old versions of Keycloak drop
        # leading zero bytes, and Java's BigInteger can add one.
        for name in ("x", "y"):
            number = base64url_decode(public[name]).lstrip(b"\0")
            public[name] = base64url_encode(number.rjust(length, b"\0")).decode()
    # A key that names an algorithm in "alg" may be used only with that one.
    verifiers = {
        algorithm: jwt.PyJWK(public, algorithm)
        for algorithm in _ALGORITHMS_BY_KIND[kind]
        if members.get("alg", algorithm) == algorithm
    }
    if not verifiers:
        raise _UnusableKeyError(f"its alg is not one of {', '.join(_ALGORITHMS_BY_KIND[kind])}")
    if kind == "RSA" and next(iter(verifiers.values())).key.key_size < _MIN_RSA_BITS:
        raise _UnusableKeyError(f"it has fewer than {_MIN_RSA_BITS:,} bits")
    return verifiers


def _thumbprints(members: Mapping[str, Any]) -> dict[str, str]:
    """Returns a key's *thumbprints*, the hashes of its certificate, by member name.

    Those that the key does not state are computed from its certificate ("x5c"), if it has one.
    """
    found = {}
    with suppress(LookupError, TypeError, ValueError):
        certificate = base64.b64decode(members["x5c"][0])
        for name, algorithm in THUMBPRINTS.items():
            digest = hashlib.new(algorithm, certificate, usedforsecurity=False).digest()
            found[name] = base64url_encode(digest).decode()
    return found | {name: members[name] for name in THUMBPRINTS if name in members}
