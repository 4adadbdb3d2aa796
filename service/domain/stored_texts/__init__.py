"""Sentences that kvorum writes into the log or the replicated state.

These sentences are frozen: nodes with different bytes here would reach different states. New
features store codes and arguments instead, which a module named ``wording`` turns into sentences.
Those that only kvorum 1.3's format needs are in ``service/features/history/level6.py``.
"""
