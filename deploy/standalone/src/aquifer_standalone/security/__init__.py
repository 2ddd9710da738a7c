"""Certificates, credentials and settings of a secure stack."""
