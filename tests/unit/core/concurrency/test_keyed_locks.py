import weakref

from aquifer_core.concurrency.keyed_locks import KeyedLocks


async def test_each_key_has_its_own_lock_while_it_is_held():
    locks = KeyedLocks()

    async with locks.hold("a"):
        lock = weakref.ref(locks.hold("a"))
        assert locks.hold("a").locked()
        assert not locks.hold("b").locked()

    assert lock() is None
