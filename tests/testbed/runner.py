"""Sessions, which clean up after a script, and the choice of its scenarios.

A script marks its functions with `@scenario`, and ends like this:

    with session():
        run_scenarios(Redis(), Flotilla(nodes=3))

A scenario waits for conditions, never for a fixed time. The processes that it starts end with it.
"""

import os
import shutil
import signal
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from .environment import TIMEOUT_S, WORK, current, report
from .process import Process

scenarios: list[Callable[..., None]] = []


@contextmanager
def scope() -> Iterator[None]:
    """Ends the processes that the block has started. After a failure, prints the ends of their logs."""
    earlier = len(Process.running)
    try:
        yield
        for process in Process.running:
            process.check()
    except Exception:
        for process in Process.running[earlier:]:
            print(f"== {process.log}", *process.find(".+")[-20:], sep="\n", file=sys.stderr)
        raise
    finally:
        while len(Process.running) > earlier:
            Process.running.pop().close()


@contextmanager
def session(timeout_s: float = TIMEOUT_S, is_verbose: bool = True) -> Iterator[None]:
    """The outermost scope. Creates WORK, and keeps it after a failure, or if FLOTILLA_KEEP is set."""
    current.timeout_s = timeout_s
    current.is_verbose = is_verbose
    WORK.mkdir(0o700, exist_ok=True)
    report(f"the logs are in {WORK}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    with scope():
        yield
    if "FLOTILLA_KEEP" not in os.environ and not os.environ.get("FLOTILLA_WORK"):
        shutil.rmtree(WORK)


def scenario(function: Callable[..., None]) -> Callable[..., None]:
    scenarios.append(function)
    return function


def run_scenarios(*shared: Any) -> None:
    """Calls each scenario that the command line selects with `shared`, even after one has failed."""
    words = sys.argv[1:] or [""]
    selected = [function for function in scenarios if any(word in function.__name__ for word in words)]
    assert selected, f"no scenario matches {words}: {[function.__name__ for function in scenarios]}"
    failed = []
    for function in selected:
        try:
            with scope():
                function(*shared)
            report(f"ok {function.__name__}")
        except Exception:
            traceback.print_exc(file=sys.stdout)
            report(f"FAIL {function.__name__}")
            failed.append(function.__name__)
    if failed:
        sys.exit(f"failed: {', '.join(failed)}; the logs are in {WORK}")
