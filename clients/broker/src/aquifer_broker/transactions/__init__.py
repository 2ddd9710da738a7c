"""Transactions: the coordinator, and the checks and markers at partition leaders."""

from aquifer_core._moved import keep_importable

keep_importable(__name__, {"log_client": "aquifer_rpc.transaction_client"})
