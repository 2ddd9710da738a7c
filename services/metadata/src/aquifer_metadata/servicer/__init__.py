"""gRPC interface of the metadata service."""
