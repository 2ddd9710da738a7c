"""End-to-end tiering demo with unmodified Kafka clients."""
