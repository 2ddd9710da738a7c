"""Diskless topics whose partition leaders order the batches, as placeholders in replicated logs."""
