"""One module per command group."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "access": "aquifer_admin.commands.security.access",
        "acls": "aquifer_admin.commands.security.acls",
        "users": "aquifer_admin.commands.security.users",
    },
)
