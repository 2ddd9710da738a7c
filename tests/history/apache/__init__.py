"""Random operations on three brokers of Apache Kafka with the plugin, beside applications and a
read replica.

Their rule: no acknowledged record is lost, duplicated or reordered unless a setting or a request
allowed its deletion, and no aborted record is read. That holds for a new consumer, and for one that
keeps running at the source or at the replica. Tiering catches up, and then `aquifer status` and
`aquifer scrub` pass.

A new operation is a function in `broker_steps` or `topic_steps`, and a row in `schedule`.
"""
