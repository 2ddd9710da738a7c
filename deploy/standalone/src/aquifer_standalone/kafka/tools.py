"""The command line tools of Apache Kafka, each run in its own JVM."""

from collections.abc import Sequence
from typing import IO, Final

from aquifer_core.errors import UnavailableError

from aquifer_standalone.kafka.installation import KafkaInstallation
from aquifer_standalone.programs import run_program

_CONSUMER: Final = "org.apache.kafka.tools.consumer.ConsoleConsumer"
_JVM: Final = ("-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")


class KafkaTools:
    """Runs the tools of a release against a cluster."""

    def __init__(self, installation: KafkaInstallation, bootstrap: str) -> None:
        self._installation = installation
        self._bootstrap = bootstrap

    async def console_consumer(
        self,
        topic: str,
        count: int,
        *options: str,
        shown: Sequence[str],
        timeout_s: float = 120.0,
        output: IO[bytes] | None = None,
    ) -> bytes:
        """Consume records from offset 0 and return the output: one line per record, with tab-separated fields.

        Args:
            shown: the fields to print before the value, among timestamp, partition, offset and key.
                They are always printed in that order.
            options: further arguments of the consumer.
            output: a file that gets the output, which is then not returned.

        Raises:
            UnavailableError: the consumer failed.
            TimeoutError: it did not end in time.
        """
        # Kafka 4.2 renamed `--property`. From that release on, the old name prints a warning among the records.
        option = "--formatter-property" if self._installation.release >= (4, 2) else "--property"
        return await self.run(
            _CONSUMER,
            *("--topic", topic, "--from-beginning", "--max-messages", str(count), *options),
            *(part for field in shown for part in (option, f"print.{field}=true")),
            timeout_s=timeout_s,
            output=output,
        )

    async def run(
        self,
        main_class: str,
        *arguments: str,
        timeout_s: float = 120.0,
        output: IO[bytes] | None = None,
    ) -> bytes:
        """Runs a tool with `--bootstrap-server`, and returns its standard output, unless that goes to `output`.

        Raises:
            UnavailableError: the tool failed; the text has the end of its error output.
            TimeoutError: it did not end in time.
        """
        argv = self._installation.argv(
            main_class,
            *("--bootstrap-server", self._bootstrap, *arguments),
            jvm=_JVM,
            log_level="ERROR",
        )
        ended = await run_program(argv, timeout_s=timeout_s, output=output, errors_apart=True)
        if ended.exit_code != 0:
            raise UnavailableError(f"{main_class} failed: {ended.tail}")
        return ended.output
