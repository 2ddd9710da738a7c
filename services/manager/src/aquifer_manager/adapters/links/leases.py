"""Runs the links whose leases this manager holds."""

from contextlib import suppress
from typing import Final, Self

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.errors import AquiferError
from aquifer_core.ids import KafkaUuid, TopicIdPartition

from aquifer_manager.adapters.links.parts import LinkParts
from aquifer_manager.adapters.links.runner import LinkRunner

CLAIM_INTERVAL_S: Final = 2.0

_RELEASE_S: Final = 1.0


class Links:
    """The links on this manager, as an async context manager. The owner calls `claim` every `CLAIM_INTERVAL_S`.

    A runner may outlast its lease, because the metadata service refuses its changes once another manager has the link.
    """

    def __init__(self, parts: LinkParts) -> None:
        self._parts = parts
        self._service = MetadataServiceClient(parts.channels[0])
        self._owner = str(KafkaUuid.random())
        self._runners: dict[str, LinkRunner] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._runners:
            await self._run_only(set())
            request = pb.ClaimLinksRequest(owner=self._owner, stopping=True)
            with suppress(AquiferError):
                await self._service.claim_links.within(_RELEASE_S).send(request)

    async def claim(self) -> None:
        """Renews the leases, and starts and stops links accordingly."""
        await self._run_only(set((await self._service.claim_links(owner=self._owner)).names))

    def is_hurried(self, partition: TopicIdPartition) -> bool:
        """Whether a promotion waits for a partition's topic, so that its writers may be stopped."""
        return any(runner.is_hurried(partition.topic) for runner in self._runners.values())

    async def _run_only(self, names: set[str]) -> None:
        for name in self._runners.keys() - names:
            await self._runners.pop(name).__aexit__()
        for name in names - self._runners.keys():
            runner = LinkRunner(self._parts, pb.LinkRun(name=name, owner=self._owner))
            self._runners[name] = await runner.__aenter__()
