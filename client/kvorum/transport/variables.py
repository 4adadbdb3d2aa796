"""The environment variables for the connection to a node: the variables of Consul's client, and the
same variables with the prefix ``KVORUM_``.

If a variable is set with both prefixes, the value with the prefix ``KVORUM_`` has priority. An
empty variable counts as not set. The variables have the same meanings as in Consul's client, with
one exception. Some variables must be true or false. If such a variable has another value, kvorum
raises an error, while Consul's client would continue with a less secure setting.
"""

from collections.abc import Mapping

from kvorum.errors import AddressInvalid

PREFIXES = ("KVORUM_", "CONSUL_")
_YES = frozenset({"1", "t", "T", "true", "TRUE", "True"})
NO = frozenset({"0", "f", "F", "false", "FALSE", "False"})
"""The texts that stand for false."""


class Variables:
    """Finds variables by their names without the prefix, such as ``HTTP_ADDR``.

    :ivar environ: all variables, by their full names.
    """

    def __init__(self, environ: Mapping[str, str]) -> None:
        self.environ = environ

    def name(self, name: str) -> str:
        """Return the full name of the variable that is set; empty if none is set. If a variable is
        set with both prefixes, return the name with ``KVORUM_``.
        """
        return next((prefix + name for prefix in PREFIXES if self.environ.get(prefix + name)), "")

    def get(self, name: str) -> str:
        """The value of ``KVORUM_<name>``, or else of ``CONSUL_<name>``; empty if neither is set."""
        return self.environ.get(self.name(name), "")

    def flag(self, name: str, *, default: bool) -> bool:
        """Return the value of a variable that must be true or false.

        :raises AddressInvalid: when the value is neither true nor false. Consul's client would
            print a warning and continue without TLS, or without verifying certificates.
        """
        text = self.get(name)
        if not text:
            return default
        if text not in _YES | NO:
            raise AddressInvalid(f"{self.name(name)} is {text!r}; expected true or false")
        return text in _YES
