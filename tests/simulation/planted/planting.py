"""A planted bug, and how it gets into a process that has already imported the product."""

import functools
import importlib
import inspect
from dataclasses import dataclass
from pathlib import Path


class BugReported(SystemExit):
    """Ends a run whose bug was reported. Tasks and event loops pass on this kind of exception."""


@dataclass(frozen=True, kw_only=True)
class Bug:
    """A change to one function or method of the product.

    Attributes:
        old: The text that `new` replaces. It occurs exactly once in the module.
        rule: The number of the rule that must report it.
        scenario: A run in which it does harm, and which breaks no rule without it.
    """

    name: str
    description: str
    module: str
    old: str
    new: str
    rule: int
    scenario: str

    def compile(self):
        """Returns the function that the bug changes, and its code with the bug."""
        module = importlib.import_module(self.module)
        source = Path(module.__file__).read_text()
        if (count := source.count(self.old)) != 1:
            raise ValueError(f"the old text of {self.name} occurs {count} times in {self.module}")
        line = source[: source.index(self.old)].count("\n") + 1
        before, after = (
            _functions(compile(text, module.__file__, "exec"))
            for text in (source, source.replace(self.old, self.new))
        )
        for old, new in zip(before, after, strict=True):
            if old != new and old.co_firstlineno <= line:
                found = functools.reduce(getattr, old.co_qualname.split("."), module)
                for wrapped in ("fget", "__func__"):  # A property or a class method.
                    found = getattr(found, wrapped, found)
                return inspect.unwrap(found), new
        raise ValueError(f"{self.name} changes no function of {self.module}")

    def plant(self):
        """Changes the function for the rest of this process, also for modules that have imported it by name."""
        function, code = self.compile()
        function.__code__ = code

    def stop_when_reported(self, site):
        """Makes a site raise `BugReported` at the first violation of the bug's rule."""
        report = site.report

        def report_and_stop(problem, *arguments, **options):
            report(problem, *arguments, **options)
            if problem.rule == self.rule:
                raise BugReported

        site.report = report_and_stop

    def is_reported_in(self, runs):
        """Whether a run with this bug has violated its rule."""
        own = (run for run in runs if run["bug"] == self.name)
        return any(rule == self.rule for run in own for rule, *_ in run["violations"])


def _functions(code):
    """Yields the code of the functions and methods in the code of a module."""
    for each in filter(inspect.iscode, code.co_consts):
        is_class = not each.co_flags & inspect.CO_NEWLOCALS
        if is_class or each.co_name.startswith("<generic parameters"):
            yield from _functions(each)
        elif each.co_name.isidentifier() and each.co_name != "__annotate__":
            yield each
