"""Writes the generated pages of docs/, and the remedies in the alert rules.

python docs/generate.py            writes
python docs/generate.py --check    fails when a page is out of date
python docs/generate.py --bench F  first takes the figures from F, the output of `make bench ARGS=manual`
"""

import argparse
import re
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from aquifer_admin.health.kafka_faults import FAULTS
from aquifer_core.health.findings import FindingCode
from generators import performance
from generators.alerts import alert_rules
from generators.configuration import advanced_page, configuration_page, variables_page
from generators.figures import Figures, record
from generators.page import DOCS, MARK, ROOT, table
from generators.telemetry import telemetry_page


def findings_page() -> str:
    """Every code of a finding, with its severity and meaning."""
    head = (
        "# Findings\n"
        "\n"
        "These codes appear in `aquifer status` and its JSON field `findings`, in the web console, "
        "and in the metric `aquifer.health.findings`. A finding with the severity `error` makes "
        "`aquifer status` fail. "
        "[Failures](../operate/failures.md#symptoms-and-findings) has the remedies.\n"
        "\n"
        "| code | severity | meaning |\n"
        "|---|---|---|\n"
    )
    return (
        MARK
        + head
        + "".join(
            f"| `{code}` | {code.severity} | {code.meaning} |\n" for code in sorted(FindingCode)
        )
    )


def kafka_faults_page() -> str:
    """The known faults of Apache Kafka's tiered storage."""
    head = (
        "# Faults of Apache Kafka\n"
        "\n"
        "`aquifer status` and `aquifer kafka check` report these faults as the finding "
        "`kafka_fault`. A fault is *shielded* if Aquifer's plugin prevents it. Most shields work "
        "only if the broker uses Aquifer's RemoteLogMetadataManager. A fault that is shielded by "
        "the storage manager needs only Aquifer's RemoteStorageManager.\n"
        "\n"
    )
    rows = (
        (
            *(fault.key, fault.releases_text, fault.condition, fault.danger, fault.remedy),
            "by the storage manager"
            if fault.is_shielded_by_storage
            else "yes"
            if fault.is_shielded
            else "no",
        )
        for fault in FAULTS
    )
    header = ("fault", "releases", "topics", "danger", "remedy", "shielded")
    return MARK + head + table(header, rows)


def errors_page() -> str:
    """Every error reason with its documentation from the .proto file."""
    text = (ROOT / "protos/aquifer/errors/v1/error_reason.proto").read_text()
    entries = re.findall(r"((?:  //.*\n)+)  ERROR_REASON_([A-Z_]+) = (\d+);", text)
    lines = [
        f"| `{name}` | {' '.join(part.strip('/ ') for part in comment.splitlines())} |"
        for comment, name, number in entries
        if number != "0"
    ]
    head = (
        "# Error reasons\n\n"
        "A failed RPC carries one of these reasons in `google.rpc.ErrorInfo.reason`, with the domain "
        "`aquifer`. The error details are the keys of `ErrorInfo.metadata`.\n\n"
    )
    return MARK + head + "| reason | meaning and remedy |\n|---|---|\n" + "\n".join(lines) + "\n"


def why_page() -> str:
    """Every reason of `aquifer why` with its documentation from the .proto file."""
    text = (ROOT / "protos/aquifer/manager/v1/remote_log_manager_service.proto").read_text()
    entries = re.findall(r"((?:  //.*\n)+)  WHY_REASON_([A-Z_]+) = (\d+);", text)
    lines = [
        f"| `{name}` | {' '.join(part.strip('/ ') for part in comment.splitlines())} |"
        for comment, name, number in entries
        if number != "0"
    ]
    head = (
        "# Reasons given by `aquifer why`\n\n"
        "`aquifer why` explains why a segment is still local, has not been deleted or rewritten, or "
        "cannot be read. Its answer has one of these reasons in the field `Explanation.reason`.\n\n"
    )
    return MARK + head + "| reason | meaning and remedy |\n|---|---|\n" + "\n".join(lines) + "\n"


def _with_figures(page: Callable[[Figures], str]) -> str:
    return page(Figures.recorded())


_MEASURED = {
    "internals/performance.md": performance.performance_page,
    "internals/performance-writing.svg": performance.writing_plot,
    "internals/performance-reading.svg": performance.reading_plot,
    "../README.md": performance.readme,
}
PAGES: dict[str, Callable[[], str]] = {
    "reference/advanced.md": advanced_page,
    "reference/configuration.md": configuration_page,
    "reference/errors.md": errors_page,
    "reference/findings.md": findings_page,
    "reference/kafka-faults.md": kafka_faults_page,
    "reference/telemetry.md": telemetry_page,
    "reference/variables.md": variables_page,
    "reference/why.md": why_page,
    **{name: partial(_with_figures, page) for name, page in _MEASURED.items()},
    "../deploy/prometheus/alerts.yml": alert_rules,
}


def main() -> None:
    """Runs the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="compare only")
    parser.add_argument("--bench", type=Path, help="take the figures from this file")
    arguments = parser.parse_args()
    check = arguments.check
    if arguments.bench:
        record(arguments.bench, *_MEASURED.values())
    for name, page in PAGES.items():
        path, text = (DOCS / name).resolve(), page()
        if not check:
            path.parent.mkdir(exist_ok=True)
            path.write_text(text)
        elif not path.exists() or path.read_text() != text:
            sys.exit(f"{path.relative_to(ROOT)} is out of date, run `make docs`")


if __name__ == "__main__":
    main()
