"""The authorization rule of each Kafka API, applied around its handler."""
