"""The load of brokers, and plans that move replicas between them."""
