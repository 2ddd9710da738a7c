"""The database, bucket and disks that a release has written, with what it served of them."""

import io
import json
import tarfile
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

RELEASES = Path(__file__).with_name("releases")


@dataclass(frozen=True)
class DataSet:
    """The files `VERSION.tar.xz` and `VERSION.json` of `releases`. Neither is ever changed."""

    version: str

    @property
    def archive(self):
        return RELEASES / f"{self.version}.tar.xz"

    @property
    def description(self):
        return RELEASES / f"{self.version}.json"

    @cached_property
    def recorded(self):
        return json.loads(self.description.read_text())

    @cached_property
    def files(self):
        """The content of each file in the archive, by its path."""
        with tarfile.open(self.archive) as archive:
            return {
                each.name: archive.extractfile(each).read() for each in archive if each.isfile()
            }

    @property
    def database(self):
        """A dump in plain SQL."""
        return self.files["database.sql"].decode()

    @cached_property
    def objects(self):
        return self._below("bucket/")

    @property
    def disks(self):
        return self._below("disks/")

    @property
    def user_metadata(self):
        """The `x-amz-meta-` headers of each object."""
        return json.loads(self.files["user-metadata.json"])

    def extract_disks(self, data_dir):
        with tarfile.open(self.archive) as archive:
            for member in archive:
                if member.name.startswith("disks/"):
                    path = data_dir / member.name.removeprefix("disks/")
                    if member.isdir():
                        path.mkdir(parents=True)
                    else:
                        path.write_bytes(self.files[member.name])

    def store(self, folder, recorded):
        """Packs a folder, without owners, times or permissions."""
        with tarfile.open(self.archive, "w:xz", preset=9) as archive:
            for path in sorted(folder.rglob("*")):
                member = tarfile.TarInfo(path.relative_to(folder).as_posix())
                if path.is_dir():
                    member.type, member.mode = tarfile.DIRTYPE, 0o755
                    archive.addfile(member)
                else:
                    member.size = path.stat().st_size
                    archive.addfile(member, io.BytesIO(path.read_bytes()))
        self.description.write_text(json.dumps(recorded, indent=1, sort_keys=True) + "\n")

    def _below(self, prefix):
        files = self.files.items()
        return {name.removeprefix(prefix): data for name, data in files if name.startswith(prefix)}


def data_sets():
    return [DataSet(path.stem) for path in sorted(RELEASES.glob("*.json"))]
