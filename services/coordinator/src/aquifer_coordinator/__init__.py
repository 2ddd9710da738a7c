"""The batch coordinator: orders the batches of diskless topics that have no leader (KIP-1164)."""
