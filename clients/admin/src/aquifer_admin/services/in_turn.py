"""Sequential processing of many items."""

from collections.abc import Awaitable, Callable, Sequence

from aquifer_core.errors import AquiferError, UnavailableError


async def in_turn[S, T](
    subjects: Sequence[S], work: Callable[[S], Awaitable[T]]
) -> tuple[list[T], list[tuple[S, AquiferError]]]:
    """Runs `work` on each subject in order, keeping the other results if one fails.

    If a service is unavailable, the remaining items fail with the same error without being tried.

    Returns:
        The results, and the failed subjects with their errors.

    Raises:
        AquiferError: every subject failed; the first error.
    """
    done: list[T] = []
    failed: list[tuple[S, AquiferError]] = []
    for number, subject in enumerate(subjects):
        try:
            done.append(await work(subject))
        except UnavailableError as error:
            failed += [(left, error) for left in subjects[number:]]
            break
        except AquiferError as error:
            failed.append((subject, error))
    if failed and not done:
        raise failed[0][1]
    return done, failed
