"""Diskless topics whose batches the batch coordinator orders. Brokers only follow its journal."""
