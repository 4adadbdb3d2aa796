"""Sends requests to one node over HTTP. If a write fails, the error says whether the write may have
taken effect.
"""

import os
from collections.abc import Iterator, Mapping
from typing import Any, NoReturn
from urllib.parse import urlencode, urlsplit

import requests
from requests.adapters import HTTPAdapter
from urllib3.exceptions import HTTPError as TransportError
from urllib3.exceptions import MaxRetryError, NewConnectionError

from kvorum import answers, tls
from kvorum.endpoint import checked, find_token, find_url
from kvorum.errors import REJECTED, UNKNOWN, ClientError, causes
from kvorum.variables import Variables

CONNECT_SECONDS = 3.0

Body = bytes | Iterator[bytes]
"""The body of a request. An iterator is sent in pieces."""
Parameters = Mapping[str, str | int | bytes]
Headers = Mapping[str, str]
NOTHING: Mapping[str, str] = {}


class Connection:
    """The connection to a node; see :class:`kvorum.Client` for the parameters.

    :ivar index: the highest log index in a response to a write; 0 before the first write. Responses
        of Consul do not contain this index.
    :ivar headers: the headers of the latest response.
    """

    def __init__(
        self,
        address: str | None,
        token: str | None,
        *,
        answer_seconds: float,
        environ: Mapping[str, str] | None,
    ) -> None:
        variables = Variables(os.environ if environ is None else environ)
        self.url = find_url(address, variables)
        self.index = 0
        self.headers = NOTHING
        self._timeout = (CONNECT_SECONDS, answer_seconds)
        self._session = requests.Session()
        # Ignore proxies and ~/.netrc.
        self._session.trust_env = False
        if self.url.startswith("https"):
            self._session.mount("https://", tls.adapter(variables))
        found = checked(token or find_token(variables))
        if found:
            self._session.headers["X-Consul-Token"] = found
        if user := variables.get("HTTP_AUTH"):
            name, _, password = user.partition(":")
            self._session.auth = (_as_sent(name), _as_sent(password))

    def close(self) -> None:
        """Close all connections immediately. Closing only the session would leave a connection open
        while a response object still refers to it.
        """
        adapter = self._session.get_adapter(self.url)
        if isinstance(adapter, HTTPAdapter):
            for key in list(adapter.poolmanager.pools.keys()):
                adapter.poolmanager.pools[key].close()
        self._session.close()

    def found(self, response: requests.Response) -> requests.Response:
        """Check that the server has the requested route, and return the response.

        :raises ClientError: when the status is 404, which means that the server does not have this
            route.
        """
        if response.status_code == 404:
            raise ClientError(
                f"{self.url} does not support {urlsplit(response.url).path}", status=404
            )
        return response

    def request(
        self,
        method: str,
        path: str,
        parameters: Parameters = NOTHING,
        body: Body | None = None,
        *,
        headers: Headers = NOTHING,
        stream: bool = False,
    ) -> requests.Response:
        """Send a request. Return the response if its status is below 300. For a GET request, also
        return a response with the status 404.

        :raises ClientError: when the response has another status, or when there is no response.
        """
        response = self.send(method, path, parameters, body, headers=headers, stream=stream)
        if response.status_code < 300 or (response.status_code == 404 and method == "GET"):
            return response
        with response:
            raise self.refused(method, response)

    def send(
        self,
        method: str,
        path: str,
        parameters: Parameters = NOTHING,
        body: Body | None = None,
        *,
        headers: Headers = NOTHING,
        stream: bool = False,
    ) -> requests.Response:
        """Send a request and return the response, with any status."""
        query = "&".join(
            name if value == "" else urlencode({name: value}) for name, value in parameters.items()
        )
        request = self._session.prepare_request(
            requests.Request(method, self.url, headers=headers, data=body)
        )
        # Set the URL here, because the library ``requests`` would otherwise normalize the path.
        request.url = self.url + path + ("?" + query if query else "")
        try:
            response = self._session.send(
                request, timeout=self._timeout, stream=stream, allow_redirects=False
            )
        except (requests.RequestException, TransportError) as error:
            self.unanswered(method, error)
        self.index = max(self.index, answers.index(response))
        self.headers = response.headers
        return response

    def unanswered(self, method: str, error: Exception) -> NoReturn:
        """Raise an error for a request whose response is missing or incomplete."""
        if (failure := tls.explain(self.url, error)) is not None:
            raise failure from error
        never_left = _never_left(error)
        outcome = REJECTED if method == "GET" or never_left else UNKNOWN
        if never_left:
            hint = "is a node running there? set the address with --http-addr or KVORUM_HTTP_ADDR"
            raise ClientError(
                f"{self.url} can't be reached: {_cause(error)} ({hint})", outcome
            ) from error
        if isinstance(error, requests.Timeout):
            raise ClientError(
                f"{self.url} did not answer within {self._timeout[1]:g} s", outcome
            ) from error
        hint = tls.BROKEN if self.url.startswith("https") else ""
        raise ClientError(
            f"the connection to {self.url} broke: {_cause(error)}{hint}", outcome
        ) from error

    def refused(self, method: str, response: requests.Response, reason: str = "") -> ClientError:
        """Create the error for a response that does not report a success.

        :param reason: the text of the error; empty to use the body of the response.
        """
        status = response.status_code
        told = response.headers.get(answers.OUTCOME_HEADER, "").lower()
        if told not in (REJECTED, UNKNOWN):
            told = REJECTED if method == "GET" or 300 <= status < 500 else UNKNOWN
        problem = answers.problem(response)
        if response.is_redirect:
            reason = f"a redirect to {response.headers['Location']}; the client follows no redirect"
        text = reason or problem.get("detail") or answers.text(response) or response.reason
        if details := response.headers.get(answers.REASON_HEADER):
            # The header replaces a body that it rewords, for example to name a setting of kvorum.
            rewords = status == 413 or details.startswith(text.partition(":")[0])
            text = details if rewords else f"{text} ({details})"
        if response.headers.get(answers.DENIED_HEADER) == "missing-token" and not problem:
            text += "; the request has no token, so set one, for example in KVORUM_HTTP_TOKEN"
        return ClientError(f"{self.url} answered {status}: {text}", told, status, problem)

    def verdict(self, response: requests.Response) -> bool:
        """Return the result of a write: True if the condition of the write was met."""
        text = answers.text(response)
        if text not in {"true", "false"}:
            raise ClientError(
                f"{self.url} answered {text!r} to a write; expected true or false",
                UNKNOWN,
                response.status_code,
            )
        return text == "true"

    def json(self, response: requests.Response, expected: type) -> Any:
        """Decode the JSON body of a response. The decoded value must have the type ``expected``."""
        try:
            content = response.json()
        except ValueError as error:
            raise ClientError(
                f"{self.url} did not respond with JSON", status=response.status_code
            ) from error
        if not isinstance(content, expected):
            raise ClientError(
                f"{self.url} answered with a JSON {type(content).__name__}; expected"
                f" {expected.__name__}",
                status=response.status_code,
            )
        return content

    def stream(self, response: requests.Response) -> Iterator[Any]:
        """Decode the items of a JSON array in a response, one by one as they arrive."""
        try:
            yield from answers.array_items(answers.text_chunks(response))
        except (requests.RequestException, TransportError, OSError) as error:
            self.unanswered("GET", error)
        except ValueError as error:
            raise ClientError(f"{self.url} sent a listing that can't be read: {error}") from error


def _as_sent(text: str) -> str:
    """Encode a name or a password so that the library ``requests`` sends the text in UTF-8."""
    return text.encode("utf-8", "surrogateescape").decode("latin-1")


def _never_left(error: BaseException) -> bool:
    """Whether the request was certainly not sent, because no connection could be established."""
    if isinstance(error, requests.ConnectTimeout):
        return True
    inner = error.args[0] if error.args else None
    return isinstance(inner, MaxRetryError) and isinstance(inner.reason, NewConnectionError)


def _cause(error: BaseException) -> str:
    """The system's own error message."""
    told = (
        one.strerror
        for one in causes(error)
        if isinstance(one, OSError) and one.errno is not None and one.strerror
    )
    return next(told, type(error).__name__)
