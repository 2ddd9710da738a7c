"""ACLs, SCRAM users and client quotas, over the Kafka protocol."""
