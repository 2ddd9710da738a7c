"""The keys of `server.properties` for transactions."""

from typing import Final

from aquifer_core.config.kinds import positive_int

TRANSACTION_DEFINITIONS: Final = tuple(
    positive_int(name, default, doc)
    for name, default, doc in (
        (
            "transaction.max.timeout.ms",
            900_000,
            "The highest `transaction.timeout.ms` that a producer may request.",
        ),
        (
            "transaction.abort.timed.out.transaction.cleanup.interval.ms",
            10_000,
            "Interval between checks for timed-out and hanging transactions.",
        ),
        (
            "transactional.id.expiration.ms",
            604_800_000,
            "A transactional id that is idle for this long is deleted.",
        ),
        (
            "transaction.remove.expired.transaction.cleanup.interval.ms",
            3_600_000,
            "Interval between checks for expired transactional ids.",
        ),
    )
)
