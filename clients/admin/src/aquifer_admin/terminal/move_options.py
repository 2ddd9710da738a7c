"""The options that `aquifer rebalance` and `aquifer brokers drain` share."""

from typing import Annotated

import typer
from aquifer_core.config.definitions import LONG_MAX

from aquifer_admin.terminal.units import bytes_per_second


def _rate(text: str | int) -> int:
    if str(text).strip().lower() in ("none", "unlimited"):
        return LONG_MAX
    if (rate := bytes_per_second(text)) == 0:
        raise typer.BadParameter("nothing would move; use a rate such as 50MiB/s, or unlimited")
    return rate


Apply = Annotated[bool, typer.Option("--apply", help="Carry out the plan; otherwise only show it.")]
Throttle = Annotated[
    int | None,
    typer.Option(
        parser=_rate,
        metavar="RATE",
        help="What each broker may send, and receive, for all moves: 200MiB/s, or unlimited."
        " Default: that of the moves in progress, or 50MiB/s.",
    ),
]
NoWait = Annotated[
    bool, typer.Option("--no-wait", help="Return once the moves have started; they continue.")
]
