"""The columns and rows in which commands show ACLs."""

from collections.abc import Iterable
from typing import Final

from aquifer_core.cluster_metadata.access import (
    Acl,
    Operation,
    PatternType,
    Permission,
    ResourceType,
)

from aquifer_admin.access import selection
from aquifer_admin.output.documents import Document
from aquifer_admin.terminal.render import Column

ACL_COLUMNS: Final = (
    Column(key="principal", header="PRINCIPAL", wraps=True),
    Column(key="permission", header="PERMISSION", bad=lambda value: value == "deny"),
    Column(key="operation", header="OPERATION"),
    Column(key="resource_type", header="RESOURCE"),
    Column(key="resource_name", header="NAME", wraps=True),
    Column(key="pattern_type", header="PATTERN"),
    Column(key="host", header="HOST"),
)


def acl_rows(acls: Iterable[Acl]) -> list[Document]:
    """Returns a row for each ACL, with its enum values spelled as in the command-line options."""
    return [
        {
            "principal": acl.principal,
            "permission": selection.word(Permission, acl.permission_type),
            "operation": selection.word(Operation, acl.operation),
            "resource_type": selection.word(ResourceType, acl.resource_type),
            "resource_name": acl.resource_name,
            "pattern_type": selection.word(PatternType, acl.pattern_type),
            "host": acl.host,
        }
        for acl in acls
    ]
