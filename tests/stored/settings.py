"""What the cluster that writes a data set and the cluster that opens it must agree on.

Every release's Python imports this module, so it uses only the standard library.
"""

import base64
import hashlib
import json

BROKERS = 2
GROUP = "accounts"
SOURCE_PORT = 9877
"""Where a link's source listened. It is below the ports that tests and the kernel hand out."""

# Nothing may expire, however old a data set is when it is opened.
BROKER_PROPERTIES = {"log.retention.ms": "-1", "offsets.retention.minutes": str(2**31 - 1)}
GRACE_S = 10 * 365 * 86_400
"""The longest time in the trash that a release accepts."""

_PHRASE = b"Aquifer's stored data sets are public, and so are their keys"


def secret(purpose):
    """A key or password in Base64, which protects nothing."""
    return base64.b64encode(hashlib.sha256(_PHRASE + purpose.encode()).digest()).decode()


def key_ring(folder):
    """Writes the key ring, and returns the variable that gives it to a storage service."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "public.key").write_text(secret("key ring"))
    ring = folder / "ring.json"
    ring.write_text(json.dumps({"active": "public", "keys": {"public": "public.key"}}))
    return {"AQUIFER_STORAGE_ENCRYPTION__KEY_RING_FILE": str(ring)}
