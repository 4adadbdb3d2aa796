"""A kit for testing your own code and this library; see "Test your own code" in README.md."""
