"""Follows the advice in the refusal to start a rollout beside a process that can't report."""

import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from uuid import uuid4

import pytest

import kvorum
from kvorum import Client, Conflict
from tests.processes.test_acl_switch import kvorum as run
from tests.support.acl_admin import MAY_REPORT
from tests.support.cluster import Node, running
from tests.support.live_shop import ACL, MANAGEMENT
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(300)]

READS = 'key_prefix "" { policy = "read" } '
QUICK = "--steps", "1", "--bake", "1s"


@dataclass(frozen=True)
class Settings:
    pool_size: int = 0


@dataclass
class Shop:
    """A prefix with a permitted ``web`` instance and a ``worker`` that can't report."""

    node: Node
    client: Client
    prefix: str
    set_worker_rules: Callable[[str], object]

    def cli(self, *arguments: str) -> tuple[int, str]:
        done = run(self.node, *arguments, "--yes", token=MANAGEMENT)
        return done.returncode, done.stderr

    def refusal(self, *arguments: str) -> str:
        code, text = self.cli(*arguments)
        assert code not in {0, 15, 16, 17, 18}, text
        assert "can't test or monitor 'worker' (token " in text
        assert "add --force" in text
        return text

    def stored(self) -> dict[str, bytes]:
        return {
            it.key.removeprefix(self.prefix): it.value for it in self.client.entries(self.prefix)
        }

    def states(self) -> list[str]:
        return [it.state for it in self.client.clients(self.prefix).clients]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    settings = ACL | {"KVORUM_ACL_DEFAULT_POLICY": "deny"}
    with running(tmp_path_factory.mktemp("reporting"), 1, settings) as cluster:
        (node,) = cluster.nodes
        wait_until(lambda: not run(node, "log", token=MANAGEMENT).returncode, "the token works")
        yield node


@pytest.fixture
def shop(node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path))
    prefix = f"{uuid4()}/"
    kvorum.register()
    with ExitStack() as stack:
        client = stack.enter_context(Client(node.url, MANAGEMENT))
        client.put(f"{prefix}pool_size", "1")
        for name, rules in ("web", READS + MAY_REPORT), ("worker", READS):
            fields = {"Name": f"{name}-{uuid4()}", "Rules": rules}
            policy = client.call("PUT", "/v1/acl/policy", fields)["ID"]
            secret = client.call("PUT", "/v1/acl/token", {"Policies": [{"ID": policy}]})["SecretID"]
            settings = kvorum.settings(
                Settings,
                prefix,
                client=stack.enter_context(Client(node.url, secret)),
                name=name,
                timings=kvorum.Timings(report_seconds=1),
            )
            stack.callback(settings.close)

        def set_worker_rules(rules: str) -> None:
            client.call("PUT", f"/v1/acl/policy/{policy}", fields | {"Rules": READS + rules})

        made = Shop(node, client, prefix, set_worker_rules)
        wait_until(lambda: made.states() == ["current", "fetched"], "both have reported")
        yield made


@pytest.mark.parametrize(("level", "states"), [("write", ["current"] * 2), ("deny", ["current"])])
def test_pasting_a_rule_works_without_a_restart(shop: Shop, level: str, states: list[str]) -> None:
    apply = "apply", "--prefix", shop.prefix, "--set", "pool_size=2", *QUICK
    (rule,) = re.findall(rf'service_prefix \S+ {{ policy = "{level}" }}', shop.refusal(*apply))
    shop.set_worker_rules(rule)
    wait_until(lambda: shop.states() == states, "the worker has reported again")
    code, text = shop.cli(*apply)
    assert (code, "can't test" in text, shop.stored()) == (0, False, {"pool_size": b"2"}), text


def test_every_command_goes_ahead_with_force(shop: Shop) -> None:
    """The prefix is protected, so undos are rollouts too. The drill runs, but is inconclusive."""
    client, prefix = shop.client, shop.prefix
    start = client.get(f"{prefix}pool_size").modify_index
    client.put(f"{prefix}pool_size", "2")
    second = client.get(f"{prefix}pool_size").modify_index
    client.put(f"{prefix}other", "1")
    client.protect(prefix, steps=["1"], bake="1s")
    for command, pool_size in (
        (("revert", str(second)), b"1"),
        (("apply", "--prefix", prefix, "--set", "pool_size=3"), b"3"),
        (("drill", "--prefix", prefix, "--set", "pool_size=many"), b"3"),
        (("rollback", prefix, "--to", str(start)), b"1"),
    ):
        shop.refusal(*command)
        status, text = shop.cli(*command, "--force")
        assert (status, shop.stored()["pool_size"]) == (18 * ("drill" in command), pool_size), text
        assert "warning: Rollouts can't test or monitor 'worker'" in text


@pytest.mark.parametrize("command", ["revert", "rollback"])
def test_an_undo_can_go_ahead_without_overwriting_later_changes(shop: Shop, command: str) -> None:
    """With ``--force``, a revert would also discard them."""
    client, prefix = shop.client, shop.prefix
    client.put(f"{prefix}other", "1")
    first = client.index
    client.put(f"{prefix}pool_size", "2")
    second = client.index
    client.put(f"{prefix}other", "2")
    client.protect(prefix, steps=["1"], bake="1s")
    assert shop.cli("revert", str(first), "--ignore-denied")[0]
    target = [str(second)] if command == "revert" else [f"{prefix}pool_size", "--to", str(first)]
    assert "--ignore-denied" in shop.refusal(command, *target)
    code, text = shop.cli(command, *target, "--ignore-denied")
    assert (code, shop.stored()) == (0, {"other": b"2", "pool_size": b"1"}), text


def test_pasting_the_command_keeps_the_policys_other_rules(shop: Shop) -> None:
    """It can be pasted twice, even if the policy ends with a comment."""
    shop.set_worker_rules("# reviewed")
    apply = "apply", "--prefix", shop.prefix, "--set", "pool_size=2", *QUICK
    (command,) = re.findall(r"run: kvorum (acl .*?') ", shop.refusal(*apply))
    for _ in range(2):
        done = run(shop.node, *shlex.split(command), token=MANAGEMENT)
        assert not done.returncode, done.stderr
    wait_until(lambda: shop.states() == ["current"] * 2, "the worker has reported again")
    assert shop.cli(*apply)[0] == 0


def test_rules_are_not_added_to_a_json_policy(shop: Shop) -> None:
    """Text after the JSON would have no effect."""
    rules = '{"key_prefix": {"": {"policy": "read"}}}'
    policy = shop.client.call("PUT", "/v1/acl/policy", {"Name": uuid4().hex, "Rules": rules})
    update = "acl", "policy", "update", policy["Name"], "--add-rules", MAY_REPORT
    assert "pass all of them to --rules" in run(shop.node, *update, token=MANAGEMENT).stderr
    assert shop.client.call("GET", f"/v1/acl/policy/{policy['ID']}")["Rules"] == rules


def test_every_added_rule_is_kept(shop: Shop) -> None:
    rules = [f'key_prefix "{name}/" {{ policy = "read" }}' for name in "abc"]
    policy = shop.client.call("PUT", "/v1/acl/policy", {"Name": uuid4().hex, "Rules": rules[0]})
    options = [f"--add-rules={rule}" for rule in rules[1:]]
    run(shop.node, "acl", "policy", "update", policy["Name"], *options, token=MANAGEMENT)
    assert shop.client.call("GET", f"/v1/acl/policy/{policy['ID']}")["Rules"] == "\n".join(rules)


def test_promoting_a_rollout_by_its_id_names_the_change_to_use(shop: Shop) -> None:
    rollout = shop.client.apply(
        shop.prefix, {f"{shop.prefix}pool_size": "2"}, steps=["1"], bake="1s", force=True
    )
    wait_until(lambda: shop.client.rollout(rollout.id).state == "done", "the rollout is done")
    written = shop.client.rollout(rollout.id).index
    promote = "apply", "--prefix", f"{uuid4().hex}/", "--from", shop.prefix, "--force", "--change"
    for index in (rollout.id, next(shop.client.changes(shop.prefix)).index):
        assert f"--change {written}" in shop.cli(*promote, str(index))[1]
    assert shop.cli(*promote, str(written))[0] == 0


def test_a_file_can_go_ahead_without_rewriting_keys(shop: Shop, tmp_path: Path) -> None:
    """``--force`` would also store the file's spelling of the key."""
    shop.client.put(f"{shop.prefix}max-size", "1")
    (file := tmp_path / "shop.env").write_text("max_size=2\n")
    apply = "apply", str(file), "--prefix", shop.prefix, *QUICK
    assert "--ignore-denied" in shop.refusal(*apply)
    assert "max_size" in run(shop.node, *apply, "--force", "--dry-run", token=MANAGEMENT).stdout
    code, text = shop.cli(*apply, "--ignore-denied")
    assert (code, shop.stored()) == (0, {"max-size": b"2", "pool_size": b"1"}), text


def test_the_python_client_goes_ahead_with_force(shop: Shop) -> None:
    change = shop.prefix, {f"{shop.prefix}pool_size": "2"}
    with pytest.raises(Conflict) as refused:
        shop.client.apply(*change, steps=["1"])
    assert refused.value.kind == "reports-denied"
    plan = shop.client.plan(*change, steps=["1"], force=True)
    assert plan.denied == refused.value.problem["denied"]
    assert shop.client.apply(*change, steps=["1"], force=True).is_active
