"""The operations of a node's HTTP API."""

import json
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, BinaryIO, Self
from urllib.parse import quote

import requests
from urllib3.exceptions import HTTPError as TransportError

from kvorum import answers, transactions
from kvorum.answers import CHUNK_BYTES, Entry, Page
from kvorum.connection import Connection
from kvorum.errors import UNKNOWN, ClientError
from kvorum.once import Once
from kvorum.transactions import as_bytes, key_path, operation

ANSWER_SECONDS = 30.0
CONSISTENCIES = ("default", "consistent", "stale", "available")
SCAN_PAGE = 1_000
_MEMBERS = "/v1/cluster/members"
_TRANSFER = "/v1/cluster/transfer"
_EXACT = {"exact-keys": ""}
_SNAPSHOT = "/v1/snapshot"


class Client:
    """A client for one node of a cluster. Every node accepts every request.

    The client keeps its connection open. Close it with :meth:`close`, or use a ``with`` block. Only
    one thread at a time may use a client.

    With a Consul server, only these methods work: :meth:`reload`, :meth:`leader`, and the methods
    for keys and snapshots except :meth:`scan` and :meth:`scan_pages`.

    Every method that sends a request raises a :class:`ClientError` if the request fails. The client
    never repeats a write automatically. Keys are text. If a key contains bytes that are not UTF-8,
    these bytes appear as surrogates, as in :func:`os.fsdecode`. Consul lists each such byte as
    U+FFFD. If a URL path can't carry a key, such as ``a//b``, the client uses a transaction.

    :param address: ``host:port`` or ``http(s)://host:port``. If this is None, the client uses the
        address in the environment variables, or ``127.0.0.1:8500`` if no variable is set.
    :param token: the ACL token. If this is None, the client uses the token in the environment
        variables, if there is one.
    :param answer_seconds: how many seconds to wait for a response. An attempt to connect ends after
        3 seconds.
    :param environ: the environment variables. If this is None, the client uses the variables of
        this process. The client supports the variables of Consul's client: ``CONSUL_HTTP_ADDR``,
        ``CONSUL_HTTP_TOKEN``, ``CONSUL_HTTP_TOKEN_FILE``, ``CONSUL_HTTP_AUTH``,
        ``CONSUL_HTTP_SSL``, ``CONSUL_HTTP_SSL_VERIFY``, ``CONSUL_CACERT``, ``CONSUL_CAPATH``,
        ``CONSUL_CLIENT_CERT``, ``CONSUL_CLIENT_KEY`` and ``CONSUL_TLS_SERVER_NAME``. Each variable
        can also be set with the prefix ``KVORUM_`` instead of ``CONSUL_``. If both are set, the
        variable with ``KVORUM_`` has priority.
    :raises AddressInvalid: when the address, the token or a variable can't be used.
    """

    def __init__(
        self,
        address: str | None = None,
        token: str | None = None,
        *,
        answer_seconds: float = ANSWER_SECONDS,
        environ: Mapping[str, str] | None = None,
    ) -> None:
        self._node = Connection(address, token, answer_seconds=answer_seconds, environ=environ)

    @property
    def url(self) -> str:
        """The URL of the node."""
        return self._node.url

    @property
    def index(self) -> int:
        """The highest index in the responses to this client's writes; 0 before the first write.
        With Consul, the index is always 0, because Consul's responses do not contain it.
        """
        return self._node.index

    @property
    def filtered(self) -> bool:
        """Whether the latest response may lack keys, because the token may not read the whole
        prefix. Servers before kvorum 1.1 and Consul 1.11 do not report this.
        """
        return self._node.headers.get(answers.FILTERED_HEADER) == "true"

    @property
    def skipped(self) -> str:
        """The parts of the latest archive or policy that the node ignored; empty for none."""
        return self._node.headers.get(answers.SKIPPED_HEADER, "")

    @property
    def expires(self) -> datetime | None:
        """The deadline of the key in the latest :meth:`put` or :meth:`get`; None if it has none."""
        return answers.expires(self._node.headers)

    def close(self) -> None:
        """Close the connection."""
        self._node.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def get(self, key: str, consistency: str = "default") -> Entry | None:
        """Read a key.

        :param consistency: how current the result must be. All methods that read keys have this
            parameter:

            * ``default``: the result contains all acknowledged writes.
            * ``consistent``: as ``default``, but for each read, a quorum confirms that the leader
              is still the leader. Such a read is slower, but does not rely on clocks.
            * ``stale``: the result comes from this node's own state, which can be outdated. Such a
              read works without a leader.
            * ``available``: as ``default`` while there is a leader, and otherwise as ``stale``.
              Only kvorum supports this value.
        :returns: the key with its value, or None if the key does not exist.
        :raises ValueError: for an unknown ``consistency``.
        """
        if (path := key_path(key)) is None:
            return transactions.get(self._node, key, _consistency(consistency))
        response = self._node.request("GET", path, _consistency(consistency))
        if response.status_code == 404:
            return None
        rows = self._node.json(response, list)
        if len(rows) != 1:
            raise ClientError(f"{self.url} answered with {len(rows)} entries for one key")
        return answers.entry(rows[0])._replace(key=key, expires=self.expires)

    def put(
        self,
        key: str,
        value: bytes | str,
        *,
        flags: int = 0,
        cas: int | None = None,
        ttl: float | timedelta | str | None = None,
        once: Once | None = None,
    ) -> bool:
        """Write a key.

        :param value: the new value; text is stored as UTF-8. The default limit is 524,288 bytes.
        :param flags: a number that is stored with the value, from 0 to 2**64 - 1. Clients choose
            its meaning.
        :param cas: a condition (compare and set): write only if the key's ``modify_index`` is this
            number. With 0, write only if the key does not exist. With None, write without a
            condition.
        :param ttl: the time after which the cluster deletes the key, from 1 second to 365 days: a
            number of seconds, a ``timedelta``, or text such as ``"90m"``. Write the key again with
            ``ttl`` to renew it. With None, the key loses its deadline and stays.
        :param once: makes the write repeatable.
        :returns: True if the key was written. False if the condition was not met. In this case,
            nothing has changed.
        :raises TypeError: when the value is neither bytes nor text.
        :raises ClientError: also when the server has ignored ``ttl``, as Consul and kvorum 1.0 do.
            The key is then written, but does not expire.
        """
        value = as_bytes(value)
        if (path := key_path(key)) is None:
            if ttl is not None:
                raise ClientError(
                    f"the key {key!r} does not fit into a URL, so it can't have a TTL"
                )
            write = operation("set" if cas is None else "cas", key, value, flags, cas)
            return transactions.write(self._node, [write], _headers(once))
        parameters = ({"flags": flags} if flags else {}) | _cas(cas) | _ttl(ttl)
        response = self._node.request("PUT", path, parameters, value, headers=_headers(once))
        written = self._node.verdict(response)
        if written and ttl is not None and self.expires is None:
            problem = (
                f"{self.url} does not support TTLs: it wrote the key {key!r} without a deadline"
            )
            raise ClientError(problem, UNKNOWN, response.status_code)
        return written

    def put_all(
        self, entries: Sequence[tuple[str, bytes | str, int]], *, once: Once | None = None
    ) -> None:
        """Write several keys in one transaction: either all keys are written or none.

        :param entries: the key, value and flags of each entry. By default, a node accepts up to 64
            keys. The values are sent in Base64. By default, a node accepts up to 512 KiB of Base64
            text in total.
        :param once: makes the write repeatable.
        """
        transactions.write(self._node, [operation("set", *one) for one in entries], _headers(once))

    def delete(self, key: str, *, cas: int | None = None, once: Once | None = None) -> bool:
        """Delete a key.

        :param cas: a condition: delete only if the key's ``modify_index`` is this number.
        :param once: makes the write repeatable.
        :returns: True if the key was deleted or did not exist. False if the condition was not met.
            In this case, nothing has changed.
        """
        if (path := key_path(key)) is None:
            write = operation("delete" if cas is None else "delete-cas", key, index=cas)
            return transactions.write(self._node, [write], _headers(once))
        return self._node.verdict(
            self._node.request("DELETE", path, _cas(cas), headers=_headers(once))
        )

    def delete_tree(self, prefix: str, *, once: Once | None = None) -> bool:
        """Delete every key that begins with a prefix.

        :param prefix: the text with which the keys begin. The prefix ``foo`` also deletes ``food``,
            but ``foo/`` does not.
        :param once: makes the write repeatable.
        :returns: True.
        """
        if (path := key_path(prefix)) is None:
            write = operation("delete-tree", prefix)
            return transactions.write(self._node, [write], _headers(once))
        return self._node.verdict(
            self._node.request("DELETE", path, {"recurse": ""}, headers=_headers(once))
        )

    def keys(self, prefix: str = "", consistency: str = "default") -> list[str]:
        """The names of all keys that begin with a prefix, in order.

        :param consistency: see :meth:`get`.
        """
        if (path := key_path(prefix)) is None:
            return [entry.key for entry in self.entries(prefix, consistency)]
        response = self._node.request(
            "GET", path, {"keys": ""} | _EXACT | _consistency(consistency)
        )
        if response.status_code == 404:
            return []
        return [str(name) for name in self._node.json(response, list)]

    def entries(self, prefix: str = "", consistency: str = "default") -> Iterator[Entry]:
        """Read all keys that begin with a prefix, in order, as they were at one moment.

        The entries are decoded one by one while the response arrives. For very many keys, use
        :meth:`scan`.

        :param consistency: see :meth:`get`.
        """
        if (path := key_path(prefix)) is None:
            yield from transactions.get_tree(self._node, prefix, _consistency(consistency))
            return
        response = self._node.request(
            "GET", path, {"recurse": ""} | _EXACT | _consistency(consistency), stream=True
        )
        with response:
            if response.status_code == 404:
                return
            yield from (answers.entry(row) for row in self._node.stream(response))

    def scan(
        self,
        prefix: str = "",
        *,
        start: str = "",
        limit: int | None = None,
        page: int = SCAN_PAGE,
        consistency: str = "default",
    ) -> Iterator[Entry]:
        """Read any number of keys that begin with a prefix, in byte order, page by page.

        All keys of a page are read at the same moment, but keys may change between two pages.

        :param start: the key at which to start. Keys before it are skipped.
        :param limit: the largest number of keys; None for all.
        :param page: how many keys to request at once.
        :param consistency: see :meth:`get`.
        """
        for one in self.scan_pages(
            prefix, start=start, limit=limit, page=page, consistency=consistency
        ):
            yield from one.entries

    def scan_pages(
        self,
        prefix: str = "",
        *,
        start: str = "",
        limit: int | None = None,
        page: int = SCAN_PAGE,
        consistency: str = "default",
    ) -> Iterator[Page]:
        """Read keys in the same way as :meth:`scan`, but return whole pages instead of single keys.
        :attr:`Page.next` is the key with which the next page begins.
        """
        given: dict[str, str | int | bytes] = {"prefix": prefix.encode("utf-8", "surrogateescape")}
        given |= _EXACT | _consistency(consistency)
        following: str | None = start
        while following is not None:
            wanted = page if limit is None else min(page, limit)
            parameters: dict[str, str | int | bytes] = {
                "start": following.encode("utf-8", "surrogateescape"),
                "limit": wanted,
            }
            found = self._node.json(
                self._node.found(self._node.request("GET", "/v1/scan", given | parameters)), dict
            )
            one = answers.page(found)
            yield one
            limit = None if limit is None else limit - len(one.entries)
            following = one.next if limit is None or limit > 0 else None

    def save_snapshot(self, consistency: str = "default") -> Iterator[bytes]:
        """Request an archive of the whole state as it is at one moment. The archive has the format
        of Consul's snapshots.

        :param consistency: see :meth:`get`.
        :returns: the archive, in pieces as it arrives.
        """
        with self._node.found(
            self._node.request("GET", _SNAPSHOT, _consistency(consistency), stream=True)
        ) as response:
            try:
                yield from response.iter_content(CHUNK_BYTES)
            except (requests.RequestException, TransportError, OSError) as error:
                self._node.unanswered("GET", error)

    def restore_snapshot(self, archive: BinaryIO) -> str:
        """Replace the whole state of the cluster with the state in an archive. The node verifies
        the whole archive before anything changes.

        :param archive: a file that is open for reading in binary mode.
        :returns: a description of the parts of the archive that the node ignored; empty if it
            ignored nothing.
        """
        pieces = iter(lambda: archive.read(CHUNK_BYTES), b"")
        self._node.request("PUT", _SNAPSHOT, body=pieces)
        return self.skipped

    def status(self) -> dict[str, Any]:
        """The node's report on itself (``node``) and on its peers (``peers``)."""
        return self._read("/v1/cluster/status")

    def members(self, *, stale: bool = False) -> dict[str, Any]:
        """Return an object whose list ``members`` contains the members of the cluster.

        :param stale: return the members that this node knows, without a request to the leader. This
            also works when there is no leader.
        """
        return self._read(_MEMBERS + ("?stale" if stale else ""))

    def add_member(
        self, name: str, address: str, *, voter: bool = True, replaces: str = "", id: str = ""
    ) -> dict[str, Any]:
        """Add a server to the cluster. The server first becomes a learner, which has no vote.

        :param name: the name of the server.
        :param address: the server's address for peers, as ``host:port``.
        :param voter: whether the server automatically becomes a voter when it is up to date.
        :param replaces: the name or id of a member to replace as soon as the new server is up to
            date. Empty: no member is replaced.
        :param id: the expected id of the server. A server with another id is rejected. Empty: any
            id is accepted.
        :returns: the members, and the ``id`` of the new member.
        """
        fields = {"name": name, "address": address, "voter": voter, "replaces": replaces, "id": id}
        return self._changed(
            "POST", _MEMBERS, {field: value for field, value in fields.items() if value != ""}
        )

    def promote_member(self, member: str) -> dict[str, Any]:
        """Make a learner a voter. The learner must be up to date.

        :param member: the member's name or id.
        :returns: the members.
        """
        return self._changed("POST", f"{_MEMBERS}/{quote(member, safe='')}/promote")

    def demote_member(self, member: str) -> dict[str, Any]:
        """Make a voter a learner, and return the members."""
        return self._changed("POST", f"{_MEMBERS}/{quote(member, safe='')}/demote")

    def remove_member(self, member: str) -> dict[str, Any]:
        """Remove a member from the cluster, and return the other members."""
        return self._changed("DELETE", f"{_MEMBERS}/{quote(member, safe='')}")

    def transfer_leadership(self, member: str = "") -> dict[str, Any]:
        """Transfer leadership to another member.

        :param member: the name or id of the next leader. Empty: the leader chooses the most
            suitable voter.
        :returns: the members, and the ``id`` of the current leader. If there was another election
            in the meantime, this leader can be a node other than ``member``.
        """
        return self._changed(
            "POST", _TRANSFER + (f"?to={quote(member, safe='')}" if member else "")
        )

    def call(self, method: str, path: str, fields: Mapping[str, Any] | None = None) -> Any:
        """Send a request to any path of the HTTP API, for operations without a method of their own.

        :param path: the path with its query, for example ``/v1/acl/policies``.
        :param fields: the body, as a JSON object.
        :returns: the decoded JSON of the response.
        :raises ClientError: when the request fails, or when the response is not JSON.
        """
        return self._node.json(self._node.found(self._send(method, path, fields)), object)

    def _send(self, method: str, path: str, fields: Mapping[str, Any] | None) -> requests.Response:
        return self._node.request(
            method,
            path,
            body=None if fields is None else json.dumps(fields).encode(),
            headers={} if fields is None else {"Content-Type": "application/json"},
        )

    def _read(self, path: str) -> dict[str, Any]:
        return dict(self._node.json(self._node.found(self._node.request("GET", path)), dict))

    def _changed(
        self, method: str, path: str, fields: Mapping[str, Any] | None = None
    ) -> dict[str, Any]:
        return dict(self._node.json(self._send(method, path, fields), dict))

    def begin_check(self) -> int:
        """Start a comparison of all nodes: every node computes a digest of its whole state at the
        same log index.

        :returns: this log index, which :meth:`check` needs.
        """
        return int(self._node.json(self._node.request("POST", "/v1/cluster/check"), dict)["index"])

    def check(self, index: int) -> dict[str, Any]:
        """The digests that the nodes have computed so far.

        :param index: the result of :meth:`begin_check`.
        :returns: the digests in the list ``nodes``, and a ``verdict``: ``equal``, ``different``,
            ``computing`` (call this method again later), or ``incomplete`` (at least one node can't
            provide a digest).
        """
        return self._read(f"/v1/cluster/check?at={index}")

    def reload(self) -> None:
        """Make this node reload its settings.

        :raises ClientError: when a setting is invalid. In this case, no setting has changed, and
            the text lists every invalid setting.
        """
        self._node.request("PUT", "/v1/agent/reload")

    def leader(self) -> str:
        """The leader's address for peers; empty if no leader is known."""
        return str(
            self._node.json(self._node.found(self._node.request("GET", "/v1/status/leader")), str)
        )

    def ready(self) -> tuple[bool, str]:
        """Return whether the node can serve requests, and the text of the node's response. If the
        node can't serve requests, this text contains the reason.
        """
        response = self._node.send("GET", "/readyz")
        return response.status_code == 200, answers.text(response)


def _consistency(consistency: str) -> dict[str, str | int | bytes]:
    if consistency not in CONSISTENCIES:
        raise ValueError(f"consistency is {consistency!r}; allowed: {', '.join(CONSISTENCIES)}")
    if consistency == "available":
        return {"consistency": consistency}
    return {} if consistency == "default" else {consistency: ""}


def _headers(once: Once | None) -> dict[str, str]:
    return {} if once is None else once.headers


def _cas(cas: int | None) -> dict[str, str | int | bytes]:
    return {} if cas is None else {"cas": cas}


def _ttl(ttl: float | timedelta | str | None) -> dict[str, str | int | bytes]:
    if isinstance(ttl, timedelta):
        ttl = ttl.total_seconds()
    return {} if ttl is None else {"ttl": ttl if isinstance(ttl, str) else f"{ttl}s"}
