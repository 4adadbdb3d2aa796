"""``kvorum login`` and ``kvorum logout``."""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import click

from kvorum import Client
from kvorum.cli.access.browser import CallbackServer
from kvorum.cli.commands import Command
from kvorum.cli.console import (
    ConnectionOptions,
    address_option,
    output_option,
    print_message,
    print_result,
    printable,
)
from kvorum.cli.streams import output_file
from kvorum.errors import ClientError, KvorumError
from kvorum.history.records import decoding
from kvorum.operations.base import json_request
from kvorum.text import format_names
from kvorum.transport.credentials import Credentials, SavedSignIn, TokenFile, find_credentials
from kvorum.transport.endpoint import find_urls
from kvorum.transport.variables import Variables


@click.command(cls=Command, examples=["", "staff --no-browser", "ci --jwt-file id-token.jwt"])
@click.argument("method", required=False)
@click.option(
    "--jwt-file",
    metavar="PATH",
    type=click.Path(path_type=Path),
    help="Log in with the JWT in this file, without a browser.",
)
@click.option("--no-browser", is_flag=True, help="Print the sign-in URL without opening a browser.")
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    default=8550,
    show_default=True,
    metavar="PORT",
    help="Local port for the redirect to http://localhost:PORT/oidc/callback.",
)
@output_option
@address_option
def login(
    method: str | None,
    *,
    jwt_file: Path | None,
    no_browser: bool,
    port: int,
    output: str,
    address: str | None,
) -> None:
    """Sign in with the auth method METHOD.

    You can omit METHOD if the cluster has only one OIDC auth method. The token is saved, and both
    the CLI and the Python client use it for the same node addresses unless you supply another
    token. Signing in again revokes your previous sign-in.

    Over SSH, open the printed URL in your local browser, then paste the URL you're redirected to
    into the terminal.
    """
    urls = find_urls(address, Variables(os.environ))
    saved = SavedSignIn(urls, os.environ)
    if not saved.paths:
        raise KvorumError("can't save credentials because HOME and XDG_STATE_HOME are not set")
    saved.paths[0].parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with ConnectionOptions(address, Credentials()).client() as client, decoding():
        if jwt_file is None:
            token = _login_with_browser(client, method or _default_method(client), port, no_browser)
        elif method:
            token = _login_with_jwt(client, method, jwt_file)
        else:
            raise click.UsageError("--jwt-file requires a METHOD")
        previous_secrets = _saved_secrets(urls)
        for path in saved.paths:
            with output_file(path) as file:
                file.write(token["SecretID"].encode())
        print_result(output, {name: token[name] for name in token if name != "SecretID"})
        print_message(printable(_format_sign_in(token)))
    for secret, secret_urls in previous_secrets.items():
        try:
            _revoke(secret, secret_urls)
        except ClientError as error:
            print_message(
                f"warning: your previous sign-in may remain valid until it expires: {error}"
            )
    if not isinstance(find_credentials(None, urls, os.environ), SavedSignIn):
        print_message(
            "warning: an environment variable overrides this sign-in; unset KVORUM_LOGIN,"
            " KVORUM_HTTP_TOKEN[_FILE], and CONSUL_HTTP_TOKEN[_FILE]"
        )


@click.command(cls=Command, examples=["", "--http-addr https://kvorum.example.com"])
@output_option
@address_option
def logout(*, output: str, address: str | None) -> None:
    """Sign out of the cluster.

    Revokes and deletes the token that "kvorum login" saved for these node addresses.
    """
    urls = find_urls(address, Variables(os.environ))
    if not (secrets := _saved_secrets(urls)):
        print_result(output, {"signed_out": False})
        print_message(f"not signed in to {','.join(urls)}")
        return
    for secret, secret_urls in secrets.items():
        try:
            _revoke(secret, secret_urls)
        except ClientError as error:
            error.args = (f"you may still be signed in, so try again: {error}",)
            raise
    print_result(output, {"signed_out": True})
    print_message("signed out")


def _saved_secrets(urls: Sequence[str]) -> dict[str, list[str]]:
    """Return each secret that is saved for any of ``urls``, with the URLs it may be sent to."""
    secrets: dict[str, list[str]] = {}
    for url in urls:
        if secret := SavedSignIn([url], os.environ).current().secret:
            secrets.setdefault(secret, []).append(url)
    return secrets


def _revoke(secret: str, urls: list[str]) -> None:
    """Revoke a saved secret, and delete every file that still contains it."""
    with ConnectionOptions(",".join(urls), secret).client() as client:
        try:
            client.call("POST", "/v1/acl/logout")
        except ClientError as error:
            if error.status not in {401, 403}:  # these mean that the secret is already invalid
                raise
    directory = SavedSignIn(urls, os.environ).paths[0].parent
    for path in directory.iterdir():  # it may also be saved under other addresses
        with suppress(FileNotFoundError):  # a concurrent login or logout got there first
            if path.read_bytes() == secret.encode():
                path.unlink()


def _default_method(client: Client) -> str:
    names = [str(method["Name"]) for method in client.call("GET", "/v1/acl/oidc/methods")]
    if not names:
        raise KvorumError(
            f"{client.url} has no OIDC auth method; an operator can add one with: kvorum acl"
            " auth-method create NAME --type oidc"
        )
    if len(names) > 1:
        raise click.UsageError(f"specify an auth method: {format_names(names)}")
    return names[0]


def _login_with_jwt(client: Client, method: str, path: Path) -> Any:
    fields = {"AuthMethod": method, "BearerToken": TokenFile(path, "--jwt-file").current().secret}
    request = json_request("POST", "/v1/acl/login", fields)._replace(reads=True)  # safe to retry
    return client._call_api(request, dict, "login")  # noqa: SLF001 - internal to this package


def _login_with_browser(client: Client, method: str, port: int, no_browser: bool) -> Any:
    with CallbackServer(port) as server:
        query = urlencode({"method": method, "redirect-uri": server.redirect_uri})
        flow = client.call("GET", f"/v1/acl/oidc/auth-url?{query}")
        fields = {
            "AuthMethod": method,
            "RedirectURI": server.redirect_uri,
            "Code": server.fetch_code(flow["AuthURL"], flow["State"], open_browser=not no_browser),
            "Verifier": flow["Verifier"],
        }
    return client.call("POST", "/v1/acl/oidc/callback", fields)


def _format_sign_in(token: Mapping[str, Any]) -> str:
    text = f"signed in as {token['Description']}"
    if expiry := token.get("ExpirationTime"):
        text += f" until {datetime.fromisoformat(expiry).astimezone():%Y-%m-%d %H:%M %z}"
    return f"{text}; roles: {', '.join(role['Name'] for role in token.get('Roles', ()))}"
