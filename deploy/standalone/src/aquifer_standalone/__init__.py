"""One-command Aquifer on a bare machine: every process supervised on loopback."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "emulators": "aquifer_standalone.servers.emulators",
        "minio_server": "aquifer_standalone.servers.minio_server",
        "postgres": "aquifer_standalone.servers.postgres",
        "postgres_programs": "aquifer_standalone.servers.postgres_programs",
        "s3": "aquifer_standalone.servers.s3",
    },
)
