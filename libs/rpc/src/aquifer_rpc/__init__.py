"""Shared gRPC infrastructure: servers, channels, deadlines, errors and telemetry."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        f"{subject}_convert": f"aquifer_rpc.convert.{subject}"
        for subject in ("access", "cluster", "group", "journal", "transaction", "wal")
    },
)
