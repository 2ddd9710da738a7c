"""The link between metadata and the object store that it describes."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreBinding:
    """The store that metadata describes.

    Attributes:
        store_id: the id in the store's marker object. Empty if an operator has approved whatever store is at `location`.
        location: `s3://BUCKET/PREFIX` or `file://ROOT/PREFIX`.
    """

    store_id: str
    location: str
