"""The ratios and confidence intervals that the throughput benchmark prints."""

import pytest

from benchmarks.ratios import paired_ratio


@pytest.mark.parametrize(
    ("values", "baseline", "expected"),
    [
        pytest.param([11, 22, 55], [10, 20, 50], "1.10 (1.10 to 1.10)", id="the machine's speed cancels"),
        pytest.param([1, 2, 4], [1, 1, 1], "2.00 (0.36 to 11.18)", id="2 times 2 to the power of 4.30 / sqrt(3)"),
        pytest.param([3, 9], [2], "1.50", id="interrupted in the second round"),
        pytest.param([3], [], "", id="interrupted in the first round"),
    ],
)
def test_a_ratio_is_the_geometric_mean_of_complete_pairs(values, baseline, expected):
    assert paired_ratio(values, baseline) == expected
