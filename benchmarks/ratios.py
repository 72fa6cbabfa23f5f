"""Compares two series that were measured in turns, so that a change in the machine's speed affects both."""

import math
import statistics
from collections.abc import Sequence

STUDENT_95 = {1: 12.71, 2: 4.30, 3: 3.18, 4: 2.78, 5: 2.57, 6: 2.45, 7: 2.36, 8: 2.31, 11: 2.20, 15: 2.13, 30: 2.04}
"""Student's t for a two-sided 95% interval, by degrees of freedom."""


def paired_ratio(values: Sequence[float], baseline: Sequence[float]) -> str:
    """The geometric mean of the pairs' ratios and its 95% confidence interval. An incomplete last pair is left out."""
    logs = [math.log(value / base) for value, base in zip(values, baseline, strict=False)]
    if not logs:
        return ""

    ratio = math.exp(statistics.mean(logs))
    if len(logs) == 1:
        return f"{ratio:.2f}"

    factor = STUDENT_95[max(freedom for freedom in STUDENT_95 if freedom < len(logs))]
    spread = math.exp(factor * statistics.stdev(logs) / math.sqrt(len(logs)))
    return f"{ratio:.2f} ({ratio / spread:.2f} to {ratio * spread:.2f})"
