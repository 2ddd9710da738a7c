"""The types of Kafka's messages. One type serves all versions of a message.

`make messages` generates `requests`, `responses`, `peer_requests` and `apis`. The other modules are
written by hand.
"""
