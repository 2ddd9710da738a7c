"""Transactions: the coordinator, and the checks and markers at partition leaders."""
