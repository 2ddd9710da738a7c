"""RemoteLogManager service: copies and expires segments and serves remote fetches."""
