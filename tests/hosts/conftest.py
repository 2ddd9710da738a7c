from hosts.trial import PAUSES


def pytest_terminal_summary(terminalreporter):
    if PAUSES:
        terminalreporter.section("the longest pauses")
    for event, pauses in PAUSES.items():
        figures = ", ".join(f"{name} {pause_s:.1f} s" for name, pause_s in pauses.items())
        terminalreporter.line(f"{event}: {figures}")
