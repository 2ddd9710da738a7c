"""Aborts multipart uploads that crashed processes left behind: they are invisible, but stores charge for them."""

import structlog

from aquifer_storage.domain.ports import StoreClock
from aquifer_storage.domain.write.upload_claims import UploadClaims

logger = structlog.get_logger(__name__)


class UploadSweeper:
    """Aborts claimed uploads that are older, by the store's clock, than any copy may take."""

    def __init__(
        self, claims: UploadClaims, store_clock: StoreClock, *, older_than_s: float
    ) -> None:
        self._claims = claims
        self._store_clock = store_clock
        self._older_than_s = older_than_s

    async def sweep(self) -> int:
        """Sweep once; returns the number of aborted uploads. Idempotent."""
        now_ms = await self._store_clock.store_time_ms()
        if now_ms is None:
            logger.warning("uploads_not_swept", reason="the store does not report its time")
            return 0
        swept = await self._claims.abort_claimed_before(now_ms - int(self._older_than_s * 1000))
        if swept:
            logger.info("stale_uploads_swept", uploads=swept, older_than_s=self._older_than_s)
        return swept
