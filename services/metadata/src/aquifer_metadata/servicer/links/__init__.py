"""gRPC front end of links."""
