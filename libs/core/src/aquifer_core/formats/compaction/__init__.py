"""Which records survive compaction, on a broker's disk and in the object store (Kafka's LogCleaner)."""
