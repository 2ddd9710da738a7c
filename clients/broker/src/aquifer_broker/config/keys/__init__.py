"""The definitions of the keys of `server.properties`, by subject."""
