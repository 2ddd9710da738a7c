"""gRPC servers: lifecycle, health and request handling."""
