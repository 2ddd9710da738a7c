"""Records and groups, through the Kafka listeners of broker nodes or Apache Kafka."""
