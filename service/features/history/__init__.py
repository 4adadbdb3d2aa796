"""Audit history: who changed each key, its previous values, and how to undo a change.

See :mod:`service.features.history.tables` for the data model, and docs/design/storage.md for the
design.
"""
