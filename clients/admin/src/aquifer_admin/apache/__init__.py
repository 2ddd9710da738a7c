"""Reads the Apache Kafka clusters that tier through the plugin, from its reports and from Kafka's admin API."""
