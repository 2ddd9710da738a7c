"""The manual stays short, and no package grows beyond one subject."""

from collections import Counter

from fixtures.deployment.members import ROOT, tracked_files


def test_the_manual_has_at_most_85000_words():
    words = sum(len(page.read_text().split()) for page in (ROOT / "docs").rglob("*.md"))
    assert 0 < words <= 75_000, "drop a subject; do not compress sentences"


def test_no_folder_has_more_than_25_files():
    counts = Counter(path.parent for path in tracked_files() if "_pb2" not in path.name)
    crowded = {folder.name for folder, count in counts.items() if count > 25}
    assert crowded == {"versions"}  # Alembic wants all migrations in one folder.
