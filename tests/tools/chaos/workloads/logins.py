"""Checks that tokens from JWT logins work on every node until logout or expiry.

The default policy is ``allow``, so other workloads don't need tokens. Nodes still reject unknown
and expired ones.
"""

import json
import time
from collections.abc import Callable, Iterable
from datetime import datetime
from functools import partial
from http import HTTPStatus
from typing import NamedTuple

from tests.support.identity_provider import AUDIENCE, IdentityProvider
from tests.tools.chaos.connection import Answer, Connection, Outcome
from tests.tools.chaos.record import Guarantee, Step
from tests.tools.chaos.run import NothingChecked, Run

MANAGEMENT = "5d0c7a1e-3b64-4f0e-8a52-c9e1b7d40f36"
"""The management token. It's safe to hard-code because the cluster is local and temporary."""
PREFIX = "chaos/logins/"
FORBIDDEN = f"{PREFIX}forbidden"
METHOD = "pods"
CLIENTS = "ada", "bob"
LOGINS_PER_SECOND = 0.5
LOGOUT_SHARE = 0.5
LIFETIME_SECONDS = 60
MARGIN_SECONDS = 3.0
"""Skip checks this close to a token's expiry or to the end of a clock fault."""
JWT_SECONDS = 7 * 24 * 3600
"""A JWT outlasts the longest run, even at a node whose clock is a day ahead."""


class Login(NamedTuple):
    """An acknowledged login.

    :ivar is_on_time: whether the leader's clock was accurate when it issued the token.
    """

    secret: str
    step: Step
    is_on_time: bool


class Logins:
    """The workload for :attr:`Guarantee.LOGINS`."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._revoked: list[tuple[Login, Step]] = []

    def clients(self) -> Iterable[Callable[[], None]]:
        """Create an auth method with its rule and role, and return the clients."""
        with IdentityProvider() as provider:
            expiry = int(time.time()) + JWT_SECONDS
            jwts = {name: provider.jwt(sub=name, exp=expiry) for name in CLIENTS}
            config = {
                "JWTValidationPubKeys": [provider.public_pem()],
                "BoundIssuer": provider.url,
                "BoundAudiences": [AUDIENCE],
            }
        lifetime = f"{LIFETIME_SECONDS}s"
        rule = {"AuthMethod": METHOD, "BindType": "role", "BindName": METHOD}
        records = {
            "auth-method": {
                "Name": METHOD,
                "Type": "jwt",
                "MaxTokenTTL": lifetime,
                "Config": config,
            },
            "role": {"Name": METHOD},
            "binding-rule": rule | {"Selector": "value.sub is not empty"},
        }
        connection = self._run.connect("logins")
        for kind, record in records.items():
            body = json.dumps(record).encode()
            connection.send_with_retries("PUT", f"/v1/acl/{kind}", body, _token(MANAGEMENT)).expect(
                200
            )
        return [partial(self._keep_logging_in, *pair) for pair in jwts.items()]

    def check(self) -> None:
        """Check that revoked tokens are still invalid and never wrote anything."""
        if not self._revoked:
            raise NothingChecked("no logout was acknowledged")
        connection = self._run.connect("logins")
        for login, logout in self._revoked:
            self._expect_refusal(connection, login, logout)
        answer = connection.send_with_retries("GET", f"/v1/kv/{FORBIDDEN}").expect(200, 404)
        if answer.status == HTTPStatus.OK:
            sentence = "A write with a revoked token took effect."
            self._run.violated(Guarantee.LOGINS, sentence, answer.step(f"{FORBIDDEN} exists"))

    def _keep_logging_in(self, name: str, jwt: str) -> None:
        run = self._run
        connection = run.connect(name)
        rng = run.random(name)
        expiring: list[Login] = []
        for _ in run.paced(LOGINS_PER_SECOND):
            if login := self._log_in(connection, jwt):
                self._expect_access(connection, login)
                if rng.random() < LOGOUT_SHARE:
                    self._log_out(connection, login)
                elif login.is_on_time:
                    expiring.append(login)
            if expiring:
                self._expect_access(connection, rng.choice(expiring), rng.choice(list(run.urls)))
            while expiring and _has_expired(expiring[0], run.now()):
                self._expect_expiry(connection, expiring.pop(0))

    def _log_in(self, connection: Connection, jwt: str) -> Login | None:
        body = json.dumps({"AuthMethod": METHOD, "BearerToken": jwt}).encode()
        sent = time.time()
        answer = connection.send("POST", "/v1/acl/login", body)
        if answer.outcome is not Outcome.ANSWERED:
            return None
        token = answer.expect(200).json()
        stamp = datetime.fromisoformat(token["ExpirationTime"]).timestamp() - LIFETIME_SECONDS
        is_on_time = sent - 1 < stamp < time.time() + 1
        return Login(token["SecretID"], answer.step("the login was acknowledged"), is_on_time)

    def _log_out(self, connection: Connection, login: Login) -> None:
        answer = connection.send("POST", "/v1/acl/logout", headers=_token(login.secret))
        if answer.status == HTTPStatus.OK:
            logout = answer.step("the logout was acknowledged")
            self._revoked.append((login, logout))
            self._expect_refusal(connection, login, logout)

    def _expect_access(self, connection: Connection, login: Login, only: str = "") -> None:
        for node in [only] if only else self._run.urls:
            answer = _read(connection, login, node)
            age = answer.returned - login.step.called
            is_valid = age < LIFETIME_SECONDS - MARGIN_SECONDS and login.is_on_time
            if answer.outcome is Outcome.ANSWERED and is_valid and self._clocks_were_right(login):
                self._run.checked(Guarantee.LOGINS)
                if answer.status == HTTPStatus.FORBIDDEN:
                    refusal = answer.step(f"a read was denied: {answer.body[:100]!r}")
                    sentence = "A token was rejected before logout or expiry."
                    self._run.violated(Guarantee.LOGINS, sentence, login.step, refusal)

    def _expect_expiry(self, connection: Connection, login: Login) -> None:
        answers = [_read(connection, login, node) for node in self._run.urls]
        if self._clocks_were_right(login):
            for answer in answers:
                self._judge_refusal(answer, "a read", "its expiry", login.step)

    def _expect_refusal(self, connection: Connection, login: Login, logout: Step) -> None:
        for node in self._run.urls:
            self._judge_refusal(_read(connection, login, node), "a read", "its logout", logout)
        write = connection.send("PUT", f"/v1/kv/{FORBIDDEN}", b"1", _token(login.secret))
        self._judge_refusal(write, "a write", "its logout", logout)

    def _judge_refusal(self, answer: Answer, request: str, end: str, proof: Step) -> None:
        if answer.outcome is Outcome.ANSWERED:
            self._run.checked(Guarantee.LOGINS)
            if answer.status != HTTPStatus.FORBIDDEN:
                step = answer.step(f"{request} got the status {answer.status}")
                self._run.violated(
                    Guarantee.LOGINS, f"A token still worked after {end}.", proof, step
                )

    def _clocks_were_right(self, login: Login) -> bool:
        return self._run.clocks_were_right(login.step.called - MARGIN_SECONDS, self._run.now())


def _has_expired(login: Login, now: float) -> bool:
    return now > (login.step.returned or 0) + LIFETIME_SECONDS + MARGIN_SECONDS


def _read(connection: Connection, login: Login, node: str) -> Answer:
    return connection.send("GET", f"/v1/kv/{PREFIX}key", headers=_token(login.secret), node=node)


def _token(secret: str) -> dict[str, str]:
    return {"X-Consul-Token": secret}
