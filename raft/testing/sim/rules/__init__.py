"""The safety rules that the simulator checks after every step."""
