"""Real processes on hosts that are network namespaces, and a network that fails silently.

`make test-hosts` runs these tests.
"""
