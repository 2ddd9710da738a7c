"""The command calls the services only through the typed clients of `aquifer_client`."""

from pathlib import Path

import aquifer_admin


def test_the_command_imports_no_module_with_grpc_stubs():
    root = Path(aquifer_admin.__file__).parent
    users = {path.parent for path in root.rglob("*.py") if "_pb2_grpc" in path.read_text()}

    assert users == set()
