"""Limits on ACLs, SCRAM credentials and client quotas. Every broker holds all of them in memory."""

from typing import Final

from aquifer_core.bounds.bound import Bound

ACCESS_NAME: Final = Bound(
    "Length of a name in an ACL, SCRAM credential or quota", 1024, "bytes", "Choose a shorter name."
)
"""Two such names fit an entry of a PostgreSQL index."""
ACL_HOST: Final = Bound("Length of an ACL's host", 255, "bytes", "Give an address or a CIDR block.")
SCRAM_SALT: Final = Bound("Length of a SCRAM salt", 1024, "bytes", "Use a shorter salt.")
SCRAM_ITERATIONS: Final = Bound("SCRAM iterations", 16_384, "iterations", "Use fewer.")

ACLS: Final = Bound("ACLs in a cluster", 50_000, "ACLs", "Remove unused ones.")
CREDENTIALS: Final = Bound(
    "SCRAM credentials in a cluster", 50_000, "credentials", "Remove unused ones."
)
QUOTAS: Final = Bound("Client quotas in a cluster", 50_000, "quotas", "Remove unused ones.")

# These leave at least half of the cluster manifest to topics and groups.
ACL_NAMES: Final = Bound("Size of all names in ACLs", 24 << 20, "bytes", "Remove unused ACLs.")
QUOTA_NAMES: Final = Bound("Size of all names in quotas", 8 << 20, "bytes", "Remove unused quotas.")

ACCESS_CHANGE: Final = Bound(
    "Size of a change of ACLs, credentials or quotas",
    3 << 20,
    "bytes",
    "Split it into several requests.",
)
ACL_COMPARISONS: Final = Bound(
    "ACLs searched by one DeleteAcls",
    2_000_000,
    "comparisons",
    "Send fewer filters, or name a resource or principal in each.",
)
ACL_MATCHES: Final = Bound(
    "ACLs listed by one DeleteAcls", 100_000, "matches", "Send filters that do not overlap."
)
QUOTA_RATES: Final = Bound(
    "Clients whose rate a broker measures, per quota type",
    20_000,
    "clients",
    "The least recently active one is forgotten.",
)
