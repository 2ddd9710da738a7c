"""The WAL catalog as the metadata service offers it."""

from typing import Protocol

from aquifer_core.cluster_metadata.wal import WalCatalog
from aquifer_core.ids import KafkaUuid


class ManagedWalCatalog(WalCatalog, Protocol):
    """Adds what only an operator may do."""

    async def release_topic(self, topic_id: KafkaUuid) -> int:
        """Releases an unknown topic's pins and returns their number.

        Raises:
            InvalidRequestError: The topic exists, or a recovery may restore it.
        """
