"""The WAL files of diskless topics, and what keeps them."""
