"""Parses the lists of addresses in settings: the initial members, and the nodes that a joining
server contacts. This module does not resolve host names or open connections.
"""

import re
from collections import Counter
from typing import NamedTuple
from urllib.parse import urlsplit

from kvorum.addresses import API_PORT, WILDCARDS, Address, parse_address

PEER_PORT = 8300

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
NAME_RULE = "1 to 63 letters, digits, '.', '_' and '-', beginning with a letter or a digit"


class Member(NamedTuple):
    """A node in the setting ``initial_cluster``: its name, and the address that other nodes use to
    reach it.
    """

    name: str
    address: Address

    @property
    def url(self) -> str:
        """The member's peer address as a URL."""
        return f"http://{self.address}"


def parse_members(text: str, own_name: str) -> tuple[tuple[Member, ...], tuple[str, ...]]:
    """Parse the setting ``initial_cluster``, which has the form ``name=http://host:port,name=…``.

    :param own_name: the name of this node. One of the members must have this name.
    :returns: the members in their original order, and a list of all problems. Each problem names
        the invalid value.
    """
    members: list[Member] = []
    problems: list[str] = []
    for entry in (part.strip() for part in text.split(",")):
        try:
            members.append(_parse_member(entry))
        except ValueError as error:
            problems.append(f"{error} (in {entry!r})" if entry not in str(error) else str(error))
    given_names = Counter(part.partition("=")[0].strip() for part in text.split(","))
    problems += [
        f"the name {name!r} appears {count} times; every node needs its own"
        for name, count in given_names.items()
        if name and count > 1
    ]
    problems += _conflicts(members)
    if not problems and own_name not in {member.name for member in members}:
        known = ", ".join(member.name for member in members)
        problems.append(f"this node's name {own_name!r} is not in the list of members: {known}")
    return tuple(members), tuple(problems)


def parse_targets(text: str) -> tuple[str, ...]:
    """Parse a comma-separated list of the nodes that a joining server contacts. Each node is given
    by its peer address ``host:port`` or by the URL of its HTTP API.

    :returns: the addresses. An address without a port gets the default port.
    :raises ValueError: when an address is invalid; the error message names the address.
    """
    targets = []
    for entry in filter(None, (part.strip() for part in text.split(","))):
        scheme, separator, rest = entry.partition("://")
        if separator and scheme not in {"http", "https"}:
            raise ValueError(
                f"{entry!r} has the scheme {scheme!r}; expected http://, https://, or a peer"
                " address without a scheme"
            )
        targets.append(
            f"{scheme}://{parse_address(rest.rstrip('/'), API_PORT)}"
            if separator
            else str(parse_address(entry, PEER_PORT))
        )
    return tuple(targets)


def _parse_member(entry: str) -> Member:
    name, equals, url = entry.partition("=")
    if not entry or not equals or not url:
        raise ValueError(f"{entry!r} is not a member; expected name=http://host:port")
    if not NAME.fullmatch(name):
        raise ValueError(f"{name!r} is not a valid name; a name is {NAME_RULE}")
    scheme, separator, _rest = url.partition("://")
    if not separator:
        return Member(name, parse_address(url, PEER_PORT))
    if scheme not in {"http", "https"}:
        raise ValueError(f"{url!r} has the scheme {scheme!r}; expected http or https")
    parts = urlsplit(url)
    if parts.path not in {"", "/"} or parts.query or parts.fragment or "@" in parts.netloc:
        raise ValueError(f"{url!r} must have the form http://host:port")
    return Member(name, parse_address(parts.netloc, PEER_PORT))


def _conflicts(members: list[Member]) -> list[str]:
    problems: list[str] = []
    names: dict[str, Member] = {}
    addresses: dict[Address, Member] = {}
    for member in members:
        if member.name not in names and member.address in addresses:
            problems.append(
                f"the address {member.address} belongs to both {addresses[member.address].name!r}"
                f" and {member.name!r}"
            )
        if str(member.address.host) in WILDCARDS:
            problems.append(
                f"{member.url!r} of {member.name!r} is not an address that other nodes can reach"
            )
        names.setdefault(member.name, member)
        addresses.setdefault(member.address, member)
    return problems
