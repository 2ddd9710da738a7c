"""The log of a coordinated partition: where its latest batches are, in memory."""
