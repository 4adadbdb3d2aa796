"""Resolves host names."""

import asyncio
import socket

Endpoint = tuple[str, int]


class Resolver:
    """Resolves host names, without a cache. If several callers need the same name at the same time,
    they share one request.

    Each request occupies one of the event loop's threads. If the name server does not respond, the
    request lasts many seconds, much longer than a connection attempt. Without shared requests,
    repeated attempts to reach a failed peer could occupy all threads, and then no other name could
    be resolved.
    """

    def __init__(self) -> None:
        self._questions: dict[Endpoint, asyncio.Task[list[Endpoint]]] = {}

    async def resolve(self, host: str, port: int) -> list[Endpoint]:
        """The addresses of the host, in the order in which to try them. There is at least one
        address.

        :raises OSError: when the name is unknown.
        :raises UnicodeError: when ``host`` can't be a host name.
        """
        key = (host, port)
        question = self._questions.get(key)
        if question is None:
            question = asyncio.get_running_loop().create_task(self._ask(host, port))
            self._questions[key] = question
            question.add_done_callback(lambda done: self._answered(key, done))
        # The request may fail after its caller has given up. ``asyncio.shield`` would log this
        # error, ``asyncio.wait`` does not.
        await asyncio.wait((question,))
        return question.result()

    async def stop(self) -> None:
        """Cancel all pending DNS lookups."""
        questions = tuple(self._questions.values())
        for question in questions:
            question.cancel()
        await asyncio.gather(*questions, return_exceptions=True)

    async def _ask(self, host: str, port: int) -> list[Endpoint]:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        return list(dict.fromkeys((str(address[0]), int(address[1])) for *_, address in found))

    def _answered(self, key: Endpoint, question: asyncio.Task[list[Endpoint]]) -> None:
        del self._questions[key]
        if not question.cancelled():
            # Read the exception, because asyncio would log it if all callers have given up.
            question.exception()
