"""The APIs of idempotent and transactional producers."""

from aquifer_broker.handlers.transactions.handler import (
    AddOffsetsToTxnHandler,
    AddPartitionsToTxnHandler,
    EndTxnHandler,
    TxnOffsetCommitHandler,
    WriteTxnMarkersHandler,
    client_error,
)

__all__ = [
    "AddOffsetsToTxnHandler",
    "AddPartitionsToTxnHandler",
    "EndTxnHandler",
    "TxnOffsetCommitHandler",
    "WriteTxnMarkersHandler",
    "client_error",
]
