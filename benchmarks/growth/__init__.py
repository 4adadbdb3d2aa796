"""The growth benchmark: how each feature's cost grows with its input."""
