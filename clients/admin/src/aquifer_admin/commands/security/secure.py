"""`aquifer secure`: writes the certificates, identities and settings of a list of hosts."""

from pathlib import Path
from typing import Annotated, Any

import typer

from aquifer_admin.credentials.folder import DEFAULT_PATH, HostFolder, parse_path, write_folders
from aquifer_admin.credentials.host_files import settings_file
from aquifer_admin.credentials.hosts import Host, Hosts, Part, split_lists
from aquifer_admin.output.documents import Document
from aquifer_admin.terminal.command import JsonOption, StrictCommand
from aquifer_admin.terminal.render import Column, Report, emit, stacked, table

app = typer.Typer()

_COLUMNS = (
    Column(key="folder", header="FOLDER"),
    Column(key="settings", header="SETTINGS", show=list),
    Column(key="changed", header="TO COPY", show=lambda names: "yes" if names else "unchanged"),
    Column(key="expires", header="EXPIRES"),
)


def _hosts(text: str, metavar: str = "HOST[:PORT],...") -> Any:
    return typer.Option(metavar=metavar, help=text, rich_help_panel="Hosts")


@app.command("secure", cls=StrictCommand)
def secure(
    folder: Annotated[
        str, typer.Argument(metavar="FOLDER", help="A new folder, or that of an earlier run.")
    ],
    *,
    metadata: Annotated[list[str] | None, _hosts("They run the metadata service.")] = None,
    storage: Annotated[list[str] | None, _hosts("They run the storage service.")] = None,
    manager: Annotated[list[str] | None, _hosts("They run a manager.")] = None,
    coordinator: Annotated[list[str] | None, _hosts("They run a batch coordinator.")] = None,
    broker: Annotated[list[str] | None, _hosts("They run a broker node.")] = None,
    kafka: Annotated[list[str] | None, _hosts("They run Apache Kafka with the plugin.")] = None,
    replica: Annotated[
        list[str] | None, _hosts("They run a broker of this cluster's read replica.", "HOST,...")
    ] = None,
    admin: Annotated[
        list[str] | None, _hosts("They run this command, as an operator.", "HOST,...")
    ] = None,
    console: Annotated[list[str] | None, _hosts("They serve the console over HTTPS.")] = None,
    remove: Annotated[
        list[str] | None,
        _hosts("Take them out of the lists. Their certificates stay valid.", "HOST,..."),
    ] = None,
    path: Annotated[
        str | None,
        typer.Option(
            metavar="FOLDER",
            help=f"Where each host will keep its files. Default: as before, or {DEFAULT_PATH}.",
        ),
    ] = None,
    renew: Annotated[
        bool, typer.Option("--renew", help="Give every host new keys and certificates.")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """Write the certificates, identities and settings that secure a list of hosts.

    Each host gets a folder to copy. Run the command again to add hosts; it keeps the CA and all credentials.
    """
    if not folder:
        raise typer.BadParameter("the folder is empty; name one")
    given = {
        Part.METADATA: metadata,
        Part.STORAGE: storage,
        Part.MANAGER: manager,
        Part.COORDINATOR: coordinator,
        Part.BROKER: broker,
        Part.KAFKA: kafka,
        Part.REPLICA: replica,
        Part.ADMIN: admin,
        Part.CONSOLE: console,
    }
    removed = [Host.parse(text, "--remove").name for text in split_lists(remove or ())]
    destination, written = write_folders(
        Path(folder),
        Hosts.parse({part: texts or () for part, texts in given.items()}),
        removed=removed,
        path=None if path is None else parse_path(path),
        renew=renew,
    )
    rows = [_row(host) for host in written]
    steps = [
        f"Copy the files of each folder to {destination} on its host, for the user who runs its processes."
        " Source an .env file before you start its program, and append a .properties file to server.properties.",
        f"Keep {folder} private, and back it up: it has the CA's key, which no host needs.",
    ]
    notices = [
        f"{name} is in no list any more, but its credentials stay valid until you replace the CA."
        for name in removed
        if not any(host.host == name for host in written)
    ]
    if not any(Part.ADMIN in host.parts for host in written):
        notices.append(
            "No host can run this command against the cluster yet; add one with --admin."
        )
    document = {"path": str(destination), "hosts": rows, "notices": notices}
    body = stacked(table("Hosts", _COLUMNS, rows), *steps, *notices)
    emit(Report(document=document, body=body), as_json=as_json)


def _row(host: HostFolder) -> Document:
    return {
        "host": host.host,
        "folder": str(host.folder),
        "settings": [settings_file(part) for part in host.parts],
        "changed": list(host.changed),
        "expires": host.expires.date().isoformat(),
    }
