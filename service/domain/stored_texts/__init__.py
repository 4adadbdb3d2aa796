"""Every sentence that kvorum writes into the log or the replicated state.

These sentences are frozen: nodes with different bytes here would reach different states. New
features store codes and arguments instead, which a module named ``wording`` turns into sentences.
"""
