"""The garbage collector runs rarely but still frees reference cycles."""

import subprocess
import sys

import pytest

PROGRAM = """
import gc
from service.process.gc_tuning import GC_THRESHOLD, tune_gc

class Cycle:
    def __init__(self):
        self.me = self

def collections():
    return sum(generation["collections"] for generation in gc.get_stats())

tune_gc()
before = collections()
for _ in range(50):
    wave = [[] for _ in range(10_000)]  # simulates a burst of requests
    del wave
print(collections() - before)
made = 3 * GC_THRESHOLD
for _ in range(made):
    Cycle()
print(sum(isinstance(found, Cycle) for found in gc.get_objects()) < GC_THRESHOLD + 1_000)
"""


@pytest.mark.gate
def test_short_lived_objects_trigger_no_collection_but_cycles_are_still_freed() -> None:
    """With Python's default threshold, 10,000 temporary containers would trigger a collection."""
    run = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True
    )
    assert run.stdout.split() == ["0", "True"]
