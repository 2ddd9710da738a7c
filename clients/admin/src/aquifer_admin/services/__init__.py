"""A command's connections: the clients of `aquifer_client`, with errors that name the service."""
