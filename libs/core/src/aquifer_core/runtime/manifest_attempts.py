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
        """Wraps one attempt, and suppresses its error if the change is in the bucket after all.

        The error says which manifest the attempt waited for, and which one is stored. For example,
        the first attempt waits in vain for manifest 7, and the second for manifest 8. If the second
        error says that 7 is stored, it is suppressed, because manifest 7 has the change.
        """
        try:
            yield
        except UnavailableError as error:
            if WANTED_SEQUENCE not in error.metadata:
                raise
            # Only the first attempt's sequence is remembered.
            self._wanted = self._wanted or int(error.metadata[WANTED_SEQUENCE])
            if int(error.metadata[STORED_SEQUENCE]) < self._wanted:
                raise
