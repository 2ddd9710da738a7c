"""Takes values out of client properties, so that what remains is known to be unused."""

from aquifer_core.errors import InvalidConfigurationError


def take_choice(unused: dict[str, str], key: str, default: str, *others: str) -> str:
    """Removes a property and returns its value in upper case, which must be `default` or one of `others`."""
    value = unused.pop(key, default).strip().upper()
    if value not in (default, *others):
        raise invalid(key, f"must be {' or '.join(filter(None, (default, *others)))}")
    return value


def take_list(unused: dict[str, str], key: str) -> list[str]:
    """Removes a comma-separated property and returns its items; none if it is missing."""
    return unused.pop(key, "").replace(",", " ").split()


class _PropertyError(InvalidConfigurationError):
    """An invalid property. `complaint` is the message without its prefix "Kafka client property"."""

    complaint = ""


def invalid(key: str, problem: str) -> InvalidConfigurationError:
    """The error for a property. `problem` must not quote a secret."""
    error = _PropertyError(f"Kafka client property {key} {problem}", metadata={"key": key})
    error.complaint = f"{key} {problem}"
    return error
