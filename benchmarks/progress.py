"""Progress messages of the benchmarks."""

import sys
import time


def say(what: str) -> None:
    """Prints to standard error, so that standard output has only the results."""
    print(f"  {time.strftime('%H:%M:%S')} {what}", file=sys.stderr, flush=True)
