"""Authentication and authorization on the Kafka listeners."""
