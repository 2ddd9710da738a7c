"""Decides when a remote read may start. `ReadAdmission` has the rules; begin there."""
