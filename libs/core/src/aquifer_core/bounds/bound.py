"""A limit on input, and the error for input past it."""

from dataclasses import dataclass

from aquifer_core.errors import ErrorReason, InvalidConfigurationError, InvalidRequestError


@dataclass(frozen=True, slots=True)
class Bound:
    """A limit on what a caller may send or store. `most` is the largest amount allowed.

    Attributes:
        name: what is limited, in the words of its row in `docs/reference/limits.md`: "Length of a group id".
        unit: what is counted, in the plural: "bytes".
        remedy: a sentence that tells the caller what to do.
    """

    name: str
    most: int
    unit: str
    remedy: str
    reason: ErrorReason = ErrorReason.INVALID_REQUEST

    def check(self, amount: int) -> None:
        """Raises `refusal(amount)` if the amount is past the limit."""
        if amount > self.most:
            raise self.refusal(amount)

    def refusal(self, amount: int) -> InvalidRequestError:
        """The error for an amount past the limit. It never quotes the input, which may be huge or secret."""
        is_config = self.reason is ErrorReason.INVALID_CONFIGURATION
        return (InvalidConfigurationError if is_config else InvalidRequestError)(
            f"{self.name}: {amount:,} {self.unit} exceed the limit of {self.most:,}. {self.remedy}",
            reason=self.reason,
            metadata={"limit": self.name},
        )
