"""The tests of the library don't notice the pauses of a busy machine."""

from tests.support.steady_loop import no_pauses

__all__ = ["no_pauses"]
