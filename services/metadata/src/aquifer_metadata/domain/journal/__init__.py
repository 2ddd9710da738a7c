"""Rules for the journal of the batch coordinators."""
