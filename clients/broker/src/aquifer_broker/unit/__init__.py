"""Runs several stateless brokers as one unit: a parent process and its workers."""
