"""Reaches peers through a hostname that several nodes share, such as a network alias.

The resolver sorts the nearest address first, which is the node's own, so reaching a peer requires
trying every address.
"""

import asyncio
from collections.abc import Iterable

from kvorum.addresses import Address, parse_address
from raft.transport.resolver import Resolver
from service.agent.peer_calls import Call

RESOLVE_SECONDS = 2.0
_NOT_SERVING = frozenset({404, 503})
"""HTTP statuses from a node that hasn't joined yet, is being repaired, or has no leader."""


async def resolve_address(resolver: Resolver, address: str, seconds: float) -> list[str]:
    """Return one ``host:port`` per IP address, or ``address`` itself if there's only one.

    :raises OSError: if the name is invalid, unknown, or not resolved within ``seconds``.
    """
    try:
        async with asyncio.timeout(seconds):
            endpoints = await resolver.resolve(*parse_address(address))
    except ValueError as error:
        raise ConnectionError(f"{address}: {error}") from error
    except TimeoutError as error:
        raise TimeoutError(f"{address} was not resolved within {seconds:g} s") from error
    return [str(Address(*endpoint)) for endpoint in endpoints] if len(endpoints) > 1 else [address]


async def all_addresses(resolver: Resolver, targets: Iterable[str]) -> list[str]:
    """Expand each ``host:port`` to all of its addresses, skipping URLs and unknown hosts."""

    async def resolve(target: str) -> list[str]:
        try:
            return await resolve_address(resolver, target, RESOLVE_SECONDS)
        except OSError:
            return []

    results = await asyncio.gather(*(resolve(target) for target in targets if "://" not in target))
    return list(dict.fromkeys(address for addresses in results for address in addresses))


async def call_any(
    call: Call, address: str, path: str, body: bytes, seconds: float, *, resolver: Resolver
) -> tuple[int, bytes]:
    """Send an idempotent request to each of a host's IP addresses until one serves it.

    :param call: sends one request to a peer.
    :param seconds: the timeout per address.
    :returns: the last response's status and body.
    :raises OSError: if no address responds.
    """
    addresses = await resolve_address(resolver, address, seconds)
    responses = []
    errors = []
    for target in addresses:
        try:
            status, content = await call(target, path, body, seconds)
        except OSError as error:
            errors.append(error)
            continue
        if status not in _NOT_SERVING:
            return status, content
        responses.append((status, content))
    if not responses:
        raise errors[-1]
    return responses[-1]
