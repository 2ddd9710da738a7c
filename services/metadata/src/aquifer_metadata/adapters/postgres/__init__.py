"""PostgreSQL adapters; all of the service's SQL is here."""
