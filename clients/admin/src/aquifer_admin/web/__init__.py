"""The console: read-only web pages over the queries of the command."""
