"""Shifts the wall clock of every Python process that has this directory on ``PYTHONPATH``."""

import os
import time

_OFFSET_NS = int(os.environ["GOLDEN_CLOCK_OFFSET_NS"])
_time_ns = time.time_ns
time.time_ns = lambda: _time_ns() + _OFFSET_NS
time.time = lambda: time.time_ns() / 1e9
