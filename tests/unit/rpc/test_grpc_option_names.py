"""gRPC silently ignores an option that it does not know, so ours are looked up in its binary."""

import re
from pathlib import Path

import aquifer_rpc
from grpc._cython import cygrpc


def test_grpc_knows_every_option_that_we_set():
    source = "".join(file.read_text() for file in Path(aquifer_rpc.__file__).parent.rglob("*.py"))
    options = set(re.findall(r'\(\s*"(grpc\.[a-z0-9_.]+)",', source))
    binary = Path(cygrpc.__file__).read_bytes()
    assert "grpc.keepalive_time_ms" in options
    unknown = [option for option in options if option.encode() not in binary]
    assert not unknown, unknown
