"""Shared gRPC infrastructure: servers, channels, deadlines, errors and telemetry."""
