"""Takes values out of client properties, so that what remains is known to be unused."""

from aquifer_core.errors import InvalidConfigurationError


def take_choice(unused: dict[str, str], key: str, default: str, *others: str) -> str:
    """One of the given upper-case values."""
    value = unused.pop(key, default).strip().upper()
    if value not in (default, *others):
        raise invalid(key, f"must be {' or '.join(filter(None, (default, *others)))}")
    return value


def take_list(unused: dict[str, str], key: str) -> list[str]:
    """The items of a comma-separated list; none if it is missing."""
    return unused.pop(key, "").replace(",", " ").split()


def invalid(key: str, problem: str) -> InvalidConfigurationError:
    """The error for a property. `problem` must not quote a secret."""
    return InvalidConfigurationError(
        f"Kafka client property {key} {problem}", metadata={"key": key}
    )
