"""Decides a rollout's outcome from the reports of its instances and gates.

Start reading at :mod:`.evaluator`, and see docs/design/rollouts.md for the design. This package
does no I/O, so that a simulator can drive it, and it returns codes rather than display text. All
times are in seconds on the leader's monotonic clock.
"""
