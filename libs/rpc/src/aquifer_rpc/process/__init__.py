"""Service processes: start-up, workers and supervised loops."""
