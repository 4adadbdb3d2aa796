"""The commands and programs in ``docs/guides`` do what the pages say."""

import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import requests
import yaml

import kvorum
from tests.support.cluster import running
from tests.support.identity_provider import IdentityProvider
from tests.support.live_shop import QUICK, App
from tests.support.polling import wait_until
from tests.support.terminal import COMMAND, FILE, TOP, Terminal

pytestmark = pytest.mark.processes
GUIDES = TOP / "docs" / "guides"
TOKEN = "6a1253d2-1785-24fd-91c2-f8e78c745511"


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of one node with access control."""
    acl = {"ENABLED": "true", "DEFAULT_POLICY": "deny", "INITIAL_MANAGEMENT": TOKEN}
    settings = {f"KVORUM_ACL_{name}": value for name, value in acl.items()}
    with running(tmp_path_factory.mktemp("guides"), 1, settings) as cluster:
        yield cluster.nodes[0].url


@pytest.fixture
def client(url: str) -> Iterator[kvorum.Client]:
    """A client with the management token."""
    with kvorum.Client(url, TOKEN) as made:
        yield made


@pytest.fixture
def terminal(url: str, tmp_path: Path) -> Iterator[Terminal]:
    """A terminal in an empty home, with the management token."""
    made = Terminal(tmp_path)
    made.type(f"export KVORUM_HTTP_ADDR={url} KVORUM_HTTP_TOKEN={TOKEN}; cd")
    with made.jobs:
        yield made


def test_the_tokens_of_a_team_permit_what_the_page_says(
    provider: IdentityProvider, terminal: Terminal, client: kvorum.Client, tmp_path: Path
) -> None:
    """Production keeps its database. A token with partial access to a prefix can't copy it."""
    client.put("shop/staging/db/host", "staging-db")
    client.put("shop/prod/db/host", "prod-db")
    assert send(client.url, TOKEN, "PUT", "acl/auth-method", provider.jwt_method("staff")).ok
    page = (GUIDES.parent / "operations/acls.md").read_text()
    page = page.split("\n## Teams and environments\n")[1].split("\n## ")[0]
    for name, rules in FILE.findall(page):
        (tmp_path / name).write_text(rules)
    for command, expected in COMMAND.findall(page):
        index = next(client.changes("shop/staging/")).index
        terminal.type(command.replace("--change 66", f"--change {index}"), expected)
    assert [entry.value for entry in client.entries("shop/prod/db/")] == [b"prod-db"]
    copy = "kvorum apply --token-file app.token --prefix copy/ --from shop/"
    for options in ("", "--change 1"):
        terminal.type(f"{copy} {options} 2>&1 | grep 'read every key'")
    for name in ("ada", "deploy", "app"):
        token = (tmp_path / f"{name}.token").read_text().strip()
        assert can_report(client.url, token, "shop/prod/") == (name == "app")
    check_group_permissions(page, provider, client.url)


def send(url: str, token: str, method: str, path: str, body: object = None) -> requests.Response:
    """Send an API request with a JSON body."""
    headers = {"X-Consul-Token": token}
    return requests.request(method, f"{url}/v1/{path}", json=body, headers=headers, timeout=60)


def can_report(url: str, token: str, prefix: str) -> bool:
    """Return whether a token can report as an instance."""
    report = {"Name": "web", "Prefixes": [prefix], "Sequence": 1, "Goodbye": True}
    return send(url, token, "PUT", "clients/process-1", report).ok


def can_stream_logs(url: str, token: str) -> bool:
    """Return whether a token can read the debug log, which includes every team's key names."""
    headers = {"X-Consul-Token": token}
    with requests.get(f"{url}/v1/agent/monitor", headers=headers, stream=True, timeout=60) as logs:
        return logs.ok


def log_in_with(url: str, method: str, jwt: str) -> requests.Response:
    """Exchange a JWT for a token."""
    return send(url, "", "POST", "acl/login", {"AuthMethod": method, "BearerToken": jwt})


def check_group_permissions(page: str, provider: IdentityProvider, url: str) -> None:
    """Log in with each combination of groups in the guide's table, and try every column."""
    assert send(url, TOKEN, "PUT", "kv/shop/secrets/prod/db").ok
    actions = [
        ("PUT", "kv/shop/staging/probe"),
        ("PUT", "kv/shop/prod/probe"),
        ("GET", "kv/shop/secrets/prod/db"),
        ("GET", "snapshot"),
    ]
    rows = re.findall(r"(?m)^\| (`.*`) \| ((?:Yes|No) .*) \|$", page)
    assert rows
    for groups, cells in rows:
        jwt = provider.jwt(groups=re.findall(r"\w+", groups))
        token = log_in_with(url, "staff", jwt).json()["SecretID"]
        statuses = [send(url, token, method, path).status_code for method, path in actions]
        assert statuses == [200 if cell == "Yes" else 403 for cell in cells.split(" | ")], groups
        assert "admins" in groups or not can_report(url, token, "shop/prod/")
        assert "admins" in groups or not can_stream_logs(url, token), groups


def job_claims(
    ref: str = "refs/heads/main", event: str = "push", repository: str = "4711"
) -> dict[str, str]:
    """Return a CI job's claims, under both GitHub's and GitLab's names."""
    github = {"repository_id": repository, "ref": ref, "event_name": event}
    gitlab = {"project_id": repository, "ref_path": ref, "pipeline_source": event}
    return {"aud": "kvorum-prod", "environment": "production"} | github | gitlab


def check_only_merges_can_deploy(provider: IdentityProvider, url: str, method: str) -> None:
    """Check that unreviewed jobs can't write, and other clusters' or repositories' JWTs fail."""
    for event in ("pull_request_target", "workflow_dispatch", "web", "schedule"):
        token = log_in_with(url, method, provider.jwt(**job_claims(event=event))).json()["SecretID"]
        assert send(url, token, "PUT", "kv/piped/prod/pool_size").status_code == 403
        assert not can_report(url, token, "piped/prod/")
    for claims in (job_claims(repository="4712"), job_claims() | {"aud": "kvorum-staging"}):
        assert log_in_with(url, method, provider.jwt(**claims)).status_code == 403


@pytest.fixture
def provider() -> Iterator[IdentityProvider]:
    """Provide a fake identity provider for SSO, GitHub, and GitLab."""
    with IdentityProvider() as made:
        yield made


def test_both_pipelines_log_in_plan_detect_drift_and_deploy(
    provider: IdentityProvider, terminal: Terminal, client: kvorum.Client, tmp_path: Path
) -> None:
    """Both files have the same commands, so each command runs once."""
    page = (GUIDES / "ci-cd.md").read_text().replace("shop/", "piped/")
    page = page.replace("--confirm 10m", "--bake 1s --confirm 1s")
    github, gitlab = map(yaml.safe_load, re.findall(r"```yaml\n(.*?)```", page, re.DOTALL))
    plan, drift, deploy = (gitlab[job]["script"] for job in ("plan", "drift", "deploy"))
    steps = [step.get("run", "") for job in github["jobs"].values() for step in job["steps"]]
    assert [step for step in steps if step.startswith("kvorum")] == [plan, drift, deploy]
    client.put("piped/prod/pool_size", "1")
    for name, config in FILE.findall(page):
        (tmp_path / name).write_text(re.sub(r'https://[^"]+', provider.url, config))
    terminal.type("\n".join(command for command, _ in COMMAND.findall(page)))
    terminal.type("unset KVORUM_HTTP_TOKEN")
    terminal.type(f"export ACTIONS_ID_TOKEN_REQUEST_URL='{provider.url}/id-token?version=2'")
    (at_github,) = {step for step in steps if "kvorum login" in step}
    assert f'&audience={job_claims()["aud"]}"' in at_github
    assert gitlab["default"]["id_tokens"]["ID_TOKEN"]["aud"] == job_claims()["aud"]
    for method in ("github", "gitlab"):
        check_only_merges_can_deploy(provider, client.url, method)

    def log_in(ref: str) -> list[str]:
        jwt = provider.jwt(**job_claims(ref))
        provider.replies["/id-token"] = 200, {}, {"value": jwt}
        at_gitlab = gitlab["default"]["before_script"][-1]
        return re.findall(r"shop-\w+", terminal.type(f"ID_TOKEN={jwt}; {at_github}{at_gitlab}"))

    assert log_in("refs/heads/idea") == ["shop-plan"] * 2
    terminal.type(f"echo 'pool_size: 2' > prod.yaml; {plan}; ! {drift}")
    assert log_in("refs/heads/main").count("shop-deploy") == 2
    timings = replace(QUICK, report_seconds=0.5)
    kvorum.register()
    with kvorum.settings(App, "piped/prod/", client=client, copy_dir=tmp_path, timings=timings):
        wait_until(lambda: "1 of 1" in client.clients("piped/prod/").summary, "it reports")
        terminal.type(f"{deploy}; {drift}")
