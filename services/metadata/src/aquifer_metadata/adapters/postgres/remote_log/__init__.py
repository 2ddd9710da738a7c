"""Metadata of remote log segments."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "segment_watch": "aquifer_metadata.adapters.postgres.remote_log.watching.segment_watch",
        "watch": "aquifer_metadata.adapters.postgres.remote_log.watching.watch",
        "watch_pages": "aquifer_metadata.adapters.postgres.remote_log.watching.watch_pages",
    },
)
