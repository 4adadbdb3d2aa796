"""Test suites for your own state machine, storage or transport."""
