"""Speaks Kafka's protocol for the `aquifer` command, for links and for the metadata topic.

From the bottom up: `messages` encodes a request, `connection` carries it, `wire` adds a deadline and explains
failures, and `router` chooses the broker. `reads` has the requests that several users send.
"""
