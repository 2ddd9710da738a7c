"""Lets two brokers find out whose users differ, without showing a password or anything from which
one can be guessed offline.

Each side maps a user's password to a point of Curve25519, and multiplies that by a secret number of
its own that it uses once. Each then multiplies the other's points too. The results are equal
exactly if the passwords are. Whoever reads the messages learns only the names, and a broker can
test only the guesses that it sends in a request.
"""

import asyncio
import hashlib
import json
from collections.abc import Callable, Mapping
from typing import Final

from aquifer_broker.peers.client import Peer
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.security.users import StaticUsers

_PRIME: Final = 2**255 - 19
_CURVE_A: Final = 486_662

_Passwords = Mapping[str, str]
"""By listener and user name, which a space separates."""


class UserComparison:
    """Both sides of `RequestKind.COMPARE_USERS`. `users` is by listener."""

    def __init__(self, users: Mapping[str, StaticUsers]) -> None:
        self._users = users

    async def lacking(self, peer: Peer) -> set[tuple[str, str]]:
        """Returns the other broker's users who cannot sign in here with the same password.

        Each is a pair of listener and user name.

        Raises:
            UnavailableError: The other broker has not answered.
        """
        multiply, passwords = _new_multiplier(), self._passwords()
        request = await asyncio.to_thread(_request, passwords, multiply)
        response = bytes(await peer.call(RequestKind.COMPARE_USERS, request))
        return await asyncio.to_thread(_unequal, response, multiply)

    async def answer(self, _sender: int, payload: memoryview) -> bytes:
        """Handles the request."""
        return await asyncio.to_thread(_response, bytes(payload), self._passwords())

    def _passwords(self) -> _Passwords:
        return {
            f"{listener} {name}": password
            for listener, users in self._users.items()
            for name, password in users.client_passwords.items()
        }


def _request(passwords: _Passwords, multiply: Callable[[str], str]) -> bytes:
    points = {user: multiply(_point(user, password)) for user, password in passwords.items()}
    return json.dumps(points).encode()


def _response(request: bytes, passwords: _Passwords) -> bytes:
    """Answers a comparison with an entry for each of this broker's users.

    The entry is a pair of points: the one for this broker's password, and the one that the
    requester sent. Both are multiplied by a new secret. The entry is None if the request lacks the
    user.
    """
    asked, multiply = json.loads(request), _new_multiplier()
    pairs = {
        user: [multiply(_point(user, password)), multiply(asked[user])] if user in asked else None
        for user, password in passwords.items()
    }
    return json.dumps(pairs).encode()


def _unequal(response: bytes, multiply: Callable[[str], str]) -> set[tuple[str, str]]:
    """Returns the listener and name of each user whose password is missing here or differs.

    `multiply` must be the function with which the request was made.
    """
    unequal: set[tuple[str, str]] = set()
    for user, pair in json.loads(response).items():
        # The pair is the other broker's point, which lacks this broker's secret, and this broker's
        # point, which has both secrets. It is None if this broker does not have the user.
        if pair is None or multiply(pair[0]) != pair[1]:
            listener, _, name = user.partition(" ")
            unequal.add((listener, name))
    return unequal


def _new_multiplier() -> Callable[[str], str]:
    """Returns a function that multiplies a point, in hex, by a new secret number."""
    from cryptography.hazmat.primitives.asymmetric import x25519  # noqa: PLC0415

    secret = x25519.X25519PrivateKey.generate()
    load = x25519.X25519PublicKey.from_public_bytes
    return lambda point: secret.exchange(load(bytes.fromhex(point))).hex()


def _point(user: str, password: str) -> str:
    """Maps a user and password to a point of Curve25519 by Elligator 2, and returns it in hex.

    A plain hash is not enough. Half of all hashes are points of a related curve, the *twist*. An
    observer could tell which curve a point is on, and so learn one bit about the password.
    """
    digest = hashlib.sha512(json.dumps(["aquifer users", user, password]).encode()).digest()
    element = int.from_bytes(digest) % _PRIME
    candidate_x = -_CURVE_A * pow(1 + 2 * element * element, -1, _PRIME) % _PRIME
    y_squared = candidate_x * (candidate_x * (candidate_x + _CURVE_A) + 1) % _PRIME
    # Euler's criterion tells whether `y_squared` has a root. If not, the other candidate fits.
    is_on_curve = pow(y_squared, (_PRIME - 1) // 2, _PRIME) <= 1
    point_x = candidate_x if is_on_curve else (-candidate_x - _CURVE_A) % _PRIME
    return point_x.to_bytes(32, "little").hex()
