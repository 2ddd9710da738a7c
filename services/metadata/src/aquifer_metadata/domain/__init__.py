"""The metadata service's logic, free of gRPC, SQL, files and clocks."""
