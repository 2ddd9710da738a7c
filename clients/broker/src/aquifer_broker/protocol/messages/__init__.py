"""Static types of the busiest APIs, for all their versions.

A request is a kio entity, of which the Protocols list what the broker reads. A field that is
`Annotated` exists only from that version on, or only in that range of versions.
"""
