"""Diskless topics whose batches a coordinator orders. A broker holds only copies of them."""
