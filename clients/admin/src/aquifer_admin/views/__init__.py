"""One view of a cluster, whether its brokers are broker nodes or Apache Kafka's."""
