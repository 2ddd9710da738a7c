"""Links, which copy the topics of a Kafka cluster with their offsets."""
