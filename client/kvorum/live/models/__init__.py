"""Turns keys into objects of the application's model, and describes a model as a JSON Schema."""
