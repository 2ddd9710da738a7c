"""Log compaction: keeps the latest record of each key (Kafka's LogCleaner)."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "batch_filter": "aquifer_core.formats.compaction.batch_filter",
        "offset_map": "aquifer_core.formats.compaction.offset_map",
    },
)
