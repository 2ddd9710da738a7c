"""The storage service's logic, free of gRPC, S3, files and clocks."""
