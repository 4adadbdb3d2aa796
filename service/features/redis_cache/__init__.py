"""Serves ``?cached`` reads from Redis."""
