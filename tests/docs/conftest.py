"""Fixtures for the tests of documents."""

from tests.processes.conftest import with_acls  # noqa: F401 - a fixture
