"""Commands for safe changes: schemas, apply, rollouts and undo."""
