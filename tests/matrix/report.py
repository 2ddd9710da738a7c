"""The outcomes of a run, as a table and as complaints."""

from collections import Counter


def pause_table(outcomes):
    """The longest pause of each library's producers / consumers, in seconds. `!` marks errors.

    A fault or a stall is named instead.
    """
    events = list(dict.fromkeys(each.event for each in outcomes))
    libraries = dict.fromkeys(each.client.library for each in outcomes)
    rows = [["Client", *events], ["---"] * (len(events) + 1)]
    for library in libraries:
        own = [each for each in outcomes if each.client.library == library]
        rows.append([library, *(_cell([o for o in own if o.event == name]) for name in events)])
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def _cell(outcomes):
    consumers = [each for each in outcomes if each.client.role == "consumer"]
    producers = [each for each in outcomes if each.client.role != "consumer"]
    return " / ".join(_figure(each) for each in (producers, consumers) if each)


def _figure(outcomes):
    if any(each.behind for each in outcomes):
        return "stalls"
    if kinds := {fault.kind for each in outcomes for fault in each.faults}:
        return ", ".join(sorted(kinds))
    mark = "!" if any(each.errors for each in outcomes) else ""
    return f"{max(each.pause_s for each in outcomes):.1f}{mark}"


def stalls(outcomes):
    return [
        f"{each.event}: {each.client.name} stalls on {each.behind}"
        for each in outcomes
        if each.behind
    ]


def faults(outcomes):
    return [
        f"{each.event}: {each.client.name} has {count} times the fault {fault.kind}: {fault.text}"
        for each in outcomes
        for fault, count in Counter(each.faults).items()
    ]


def errors(outcomes):
    return [
        f"{each.event}: {each.client.name} reports {count} times: {text}"
        for each in outcomes
        for text, count in each.errors.items()
    ]
