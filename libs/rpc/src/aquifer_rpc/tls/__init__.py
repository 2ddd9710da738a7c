"""TLS credentials and their reloading."""
