"""Scripts that drive a small cluster step by step, and show every message."""
