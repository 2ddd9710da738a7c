"""The rule of the command's layers that an import contract cannot state, because it matches only whole module names."""

from pathlib import Path

import aquifer_admin


def test_only_the_typed_clients_use_grpc_stubs():
    root = Path(aquifer_admin.__file__).parent
    users = {path.parent for path in root.rglob("*.py") if "_pb2_grpc" in path.read_text()}

    assert users == {root / "services"}
