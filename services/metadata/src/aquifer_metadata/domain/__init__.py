"""The metadata service's logic, free of gRPC, SQL, files and clocks."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "homes": "aquifer_metadata.domain.partitions.homes",
        "leadership": "aquifer_metadata.domain.partitions.leadership",
        "placement": "aquifer_metadata.domain.partitions.placement",
        "routing": "aquifer_metadata.domain.partitions.routing",
    },
)
