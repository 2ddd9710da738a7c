"""SASL/OAUTHBEARER for Kafka clients, with the client-credentials grant (KIP-768)."""
