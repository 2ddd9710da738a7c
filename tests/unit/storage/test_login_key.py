"""The key that encrypts only the logins of links."""

import os

import pytest
from aquifer_core.errors import PreconditionError
from aquifer_rpc.process import durability
from aquifer_storage.adapters.keys.file_key_ring import FileKeyRing
from aquifer_storage.adapters.keys.login_key import LoginKey
from aquifer_storage.domain.transform.sealed_secrets import seal, unseal
from fixtures.storage.key_rings import new_key_ring


async def test_it_is_created_once_and_still_opens_its_logins_beside_a_key_ring(tmp_path):
    path = tmp_path / "login.key"
    first, _ = await seal(LoginKey(path, None), b"first", "link")
    ring = FileKeyRing(new_key_ring(tmp_path / "keys").path)
    second, key_id = await seal(LoginKey(path, ring), b"second", "link")

    assert (path.stat().st_mode & 0o777, key_id) == (0o600, await ring.active_key_id())
    assert [await unseal(LoginKey(path, ring), each, "link") for each in (first, second)] == [
        b"first",
        b"second",
    ]


async def test_a_lost_key_is_named_and_only_a_new_login_replaces_it(tmp_path):
    key = LoginKey(path := tmp_path / "login.key", None)
    sealed, _ = await seal(key, b"secret", "link")
    path.unlink()

    with pytest.raises(PreconditionError, match="cannot be read"):
        await unseal(key, sealed, "link")
    await seal(key, b"new", "link")
    with pytest.raises(PreconditionError, match="another key"):
        await unseal(key, sealed, "link")


async def test_the_name_of_a_new_key_is_on_disk_before_it_seals_a_login(tmp_path, monkeypatch):
    path, flushed = tmp_path / "login.key", []
    monkeypatch.setattr(
        durability, "flush_to_disk", lambda fd: flushed.append((os.fstat(fd).st_ino, path.exists()))
    )
    await seal(LoginKey(path, None), b"secret", "link")
    assert (tmp_path.stat().st_ino, True) in flushed
