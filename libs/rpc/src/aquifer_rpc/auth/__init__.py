"""Authentication, authorization and the audit log of gRPC calls."""
