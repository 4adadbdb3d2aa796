"""Decides what a process does about new keys and canary values, without threads, I/O, or a clock.

Start with :mod:`~kvorum.live.planning.states`. :mod:`kvorum.live.driver` carries out the decisions.
"""
