"""No package grows beyond one subject."""

from collections import Counter

from fixtures.deployment.members import tracked_files


def test_no_folder_has_more_than_25_files():
    counts = Counter(path.parent for path in tracked_files() if "_pb2" not in path.name)
    crowded = {folder.name for folder, count in counts.items() if count > 25}
    assert crowded == {"versions"}  # Alembic wants all migrations in one folder.
