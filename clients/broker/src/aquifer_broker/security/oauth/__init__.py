"""SASL/OAUTHBEARER. Imported on use, because its libraries would slow down every start."""
