"""A Kafka listener: its sockets, its TLS and the limits on its connections."""
