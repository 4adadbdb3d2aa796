"""Canary rollouts and atomic multi-key changes.

See :mod:`service.domain.rollouts` for terminology and docs/design/rollouts.md for the design.
"""
