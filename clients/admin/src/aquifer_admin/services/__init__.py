"""Connections to the services and typed clients. No other package uses gRPC stubs."""
