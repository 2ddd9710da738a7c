"""The layout `kafka`: the real services and a real read replica, beside a stand-in for Apache Kafka."""
