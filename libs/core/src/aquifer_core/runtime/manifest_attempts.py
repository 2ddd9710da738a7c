"""Lets a wait for the cluster manifest succeed when manifests take longer than one attempt may."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from aquifer_core.errors import UnavailableError

WANTED_SEQUENCE: Final = "wantedSequence"
STORED_SEQUENCE: Final = "storedSequence"
"""These are the keys in the metadata of a CHANGE_NOT_IN_BUCKET error."""


class ManifestAttempts:
    """The attempts to get one change into a cluster manifest in the bucket.

    Manifests have rising sequence numbers. Each attempt asks for a new manifest, because the
    metadata service cannot tell a retry from a new change. The manifest that the first attempt has
    asked for is enough, however.
    """

    def __init__(self) -> None:
        self._wanted: int | None = None

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Wraps one attempt, and suppresses its error if the first attempt's manifest has been stored.

        The error's metadata has the sequence that the attempt waited for, and the one stored so
        far.
        """
        try:
            yield
        except UnavailableError as error:
            if WANTED_SEQUENCE not in error.metadata:
                raise
            self._wanted = self._wanted or int(error.metadata[WANTED_SEQUENCE])
            if int(error.metadata[STORED_SEQUENCE]) < self._wanted:
                raise
