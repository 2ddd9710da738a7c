"""An init container of the brokers: writes the zone of the pod's node to a file.

Arguments: the node's name, a folder with `token` and `ca.crt`, and the file. It runs in the broker
image of any version, so it uses only the standard library.
"""

import json
import os
import ssl
import sys
from contextlib import closing
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

LABEL = "topology.kubernetes.io/zone"


def zone_of(node: str, account: Path) -> str:
    """Asks the API server once; the kubelet restarts a failed init container."""
    context = ssl.create_default_context(cafile=account / "ca.crt")
    # As in aquifer_rpc.tls.contexts: the defaults depend on the version of Python.
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    connection = HTTPSConnection(
        os.environ["KUBERNETES_SERVICE_HOST"],
        int(os.environ["KUBERNETES_SERVICE_PORT"]),
        timeout=30,
        context=context,
    )
    headers = {"Authorization": f"Bearer {(account / 'token').read_text().strip()}"}
    try:
        with closing(connection):
            connection.request("GET", f"/api/v1/nodes/{node}", headers=headers)
            response = connection.getresponse()
            body = response.read()
    except (OSError, HTTPException) as error:
        sys.exit(f"cannot read node {node}: {error}; let brokers reach the Kubernetes API")
    if response.status != 200:
        sys.exit(f"cannot read node {node}: HTTP {response.status}; check the chart's ClusterRole")
    zone: str = json.loads(body)["metadata"].get("labels", {}).get(LABEL, "")
    if not zone:
        sys.exit(f"node {node} has no label {LABEL}; label it, or keep brokers off it")
    return zone


if __name__ == "__main__":
    Path(sys.argv[3]).write_text(zone_of(sys.argv[1], Path(sys.argv[2])) + "\n")
