"""A small Apache Kafka that makes the plugin's calls.

It imports nothing of the simulated machine, so it also runs against real services.

It has no Kafka protocol, transactions, compaction, retention by size or unclean elections.
`tests/e2e/kafka_plugin/test_stand_in.py` compares its calls with those of a real Kafka.
"""
