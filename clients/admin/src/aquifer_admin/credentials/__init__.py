"""Certificates, identities and the settings that use them, for `aquifer secure` and the standalone cluster."""
