"""A storage service is started with another configuration than the store has had."""

import asyncio

from aquifer_core.errors import InvalidConfigurationError

from simulation.model import rules
from simulation.operations.registry import side_event

_UNGUARDED = "a storage service without a safeguard serves the store"


async def _restart_storage(cluster, **options):
    """Restarts it with these settings. Its next start has the usual ones."""
    await cluster.stop("storage")
    cluster.options["storage"] = options
    await cluster.start("storage", patience_s=1.5)
    cluster.options["storage"] = {}


@side_event
async def forget_metadata_address(site):
    """The service would delete without the trash, so it must not start."""
    cluster, known = site.cluster, len(site.cluster.failures)
    await _restart_storage(cluster, metadata={"endpoints": "none"})
    refusals = [error for _, error in cluster.failures[known:]]
    if refusals and all(isinstance(error, InvalidConfigurationError) for error in refusals):
        del cluster.failures[known:]
    else:
        site.report(rules.Problem(rules.TRUTH, _UNGUARDED))


@side_event
async def try_server_side_encryption(site):
    """An operator switches it on, and follows the manual to switch it off again."""
    await _restart_storage(site.cluster, s3={"sse": "s3"})
    await asyncio.sleep(6)
    await site.insist("store", "waive", "sse", "--yes", patience_s=30)
    await _restart_storage(site.cluster)
