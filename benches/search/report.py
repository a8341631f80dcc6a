"""Measures the contenders in turn, and prints Markdown tables."""

import collections
import time


def cpu_us():
    """Returns the CPU time of this process, in which the libraries run."""
    return time.process_time() * 1e6


def mean_cost_us(function, inputs):
    before = cpu_us()
    for value in inputs:
        function(value)
    return (cpu_us() - before) / len(inputs)


def least_of_rounds(measurements, rounds):
    """Maps each name to the least result of its function, because noise only ever adds time."""
    results = collections.defaultdict(list)
    for _ in range(rounds):
        for name, measure in measurements.items():
            results[name].append(measure())
    return {name: min(values) for name, values in results.items()}


def print_head(title, columns):
    print(f"\n| {title} | {' | '.join(columns)} |")
    print("|---|" + "---:|" * len(columns), flush=True)


def print_row(name, values):
    print(f"| {name} | {' | '.join(map(format_number, values))} |", flush=True)


def format_number(value):
    if value is None:
        return "–"
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
