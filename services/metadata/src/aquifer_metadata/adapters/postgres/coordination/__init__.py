"""The state of group and transaction coordinators."""
