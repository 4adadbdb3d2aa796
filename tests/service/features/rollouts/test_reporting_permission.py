"""Rollouts beside processes whose tokens aren't allowed to report."""

import json
import random
import re
from typing import Any

import gevent
import pytest

from service.api.services import services
from service.features.instances.documents import DENIALS_MAX
from service.features.instances.routes.fetchers import Fetchers
from tests.support.acl_admin import MAY_REPORT, AclAdmin
from tests.support.simulated_fleet import Fleet, Process

READS = 'key_prefix "" { policy = "read" } '
PERSON = 'service_prefix "" { policy = "deny" } '
STAGING = 'service_prefix "staging/" { policy = "write" } '
FAILING = {"Check": {"Failing": True}}
PROTECTION = {"Steps": ["1"], "Bake": "10s"}


def start_denied(fleet: Fleet, name: str, token: dict[str, Any], **more: Any) -> Process:
    return fleet.start(name, token=token["SecretID"], status=403, **more)


def set_rules(fleet: Fleet, token: dict[str, Any], rules: str) -> None:
    (policy,) = token["Policies"]
    body = {"Name": policy["Name"], "Rules": rules}
    assert fleet.call("PUT", f"/v1/acl/policy/{policy['ID']}", body)[0] == 200


def rules_in(text: str, level: str) -> str:
    return " ".join(re.findall(rf'service_prefix "(?:\\.|[^"\\])*" {{ policy = "{level}" }}', text))


def refusal(fleet: Fleet, **more: Any) -> Any:
    status, problem = fleet.request(**{"Steps": ["1"]} | more)
    assert (status, problem.get("type", "").rpartition(":")[2]) == (409, "reports-denied"), problem
    return problem


@pytest.mark.parametrize("options", [{}, {"Repair": True}, {"Drill": True, "Steps": []}])
def test_a_rollout_only_starts_beside_a_denied_process_if_it_is_forced(
    guarded: Fleet, acl: AclAdmin, options: dict[str, Any]
) -> None:
    """The refusal names the process and its token, and the forced plan still warns about it."""
    guarded.start("web")
    start_denied(guarded, "worker", token := acl.token(READS))
    refusal(guarded, DryRun=True, **options)
    problem = refusal(guarded, **options)
    assert f"'worker' (token {token['AccessorID']})" in problem["detail"]
    assert "--force" in problem["detail"]
    forced = {"Steps": ["1"], "Force": True} | options
    assert guarded.request(DryRun=True, **forced)[1]["Denied"] == problem["denied"]
    assert guarded.request(**forced)[1]["State"] == "trying"


@pytest.mark.parametrize("node", [0, 1])
@pytest.mark.parametrize("level", ["write", "deny"])
@pytest.mark.parametrize("rules", ["", PERSON + STAGING])
def test_pasting_either_rule_lifts_the_refusal_at_the_next_report(
    guarded: Fleet, acl: AclAdmin, rules: str, level: str, node: int
) -> None:
    """Behind a load balancer, that report may go to another node."""
    guarded.start("web")
    token = acl.token(READS + rules)
    worker = start_denied(guarded, "worker", token, prefixes=('sh"aré\U0001f680/', "app/"))
    set_rules(guarded, token, READS + rules + rules_in(refusal(guarded)["detail"], level))
    worker.node, worker.status = node, 200 if level == "write" else 403
    guarded.send_report(worker)
    plan = guarded.request(Steps=["1"], DryRun=True)[1]
    assert (plan["Instances"], plan["Untried"]) == (2 if level == "write" else 1, 0)


def test_the_command_names_the_applications_own_policy(guarded: Fleet, acl: AclAdmin) -> None:
    """A shared one would let others report too. Without acl:read, a token only sees its ID."""
    (shared,) = acl.token(READS, "shared")["Policies"]
    (own,) = acl.token('key_prefix "app/" { policy = "read" }', "own")["Policies"]
    guarded.start("web")
    start_denied(guarded, "a", guarded.call("PUT", "/v1/acl/token", {"Policies": [shared, own]})[1])
    assert f"policy update {own['Name']} --add-rules '" in refusal(guarded)["detail"]
    writer = acl.token('key_prefix "app/" { policy = "write" }', "writer")["SecretID"]
    assert f"policy update {own['ID']} " in refusal(guarded, X_Consul_Token=writer)["detail"]


@pytest.mark.parametrize("node", [0, 1])
def test_a_denied_process_stops_counting_when_it_exits(
    guarded: Fleet, acl: AclAdmin, node: int
) -> None:
    guarded.start("web")
    laptop = start_denied(guarded, "laptop", acl.token(READS))
    laptop.node = node
    guarded.stop(laptop)
    guarded.begin()


def test_processes_that_a_rollout_would_not_monitor_anyway_do_not_block_it(
    guarded: Fleet, acl: AclAdmin
) -> None:
    """Nor do they block a direct write."""
    guarded.start("web")
    token = acl.token(READS)
    start_denied(guarded, "shell", token, fields={"Unregistered": True})
    start_denied(guarded, "opted-out", token, fields={"Rollouts": False})
    start_denied(guarded, "sibling", token, prefixes=("app/other/",))
    start_denied(guarded, "person", acl.token(READS + PERSON, "person"))
    assert guarded.request(Steps=["1"], DryRun=True)[1]["Denied"] == []
    start_denied(guarded, "worker", token)
    assert guarded.request()[1]["State"] == "done"


def test_without_a_canary_the_refusal_gives_the_rule_but_does_not_suggest_force(
    guarded: Fleet, acl: AclAdmin
) -> None:
    """Someone's unregistered shell doesn't hide the real cause."""
    guarded.start("shell", fields={"Unregistered": True})
    start_denied(guarded, "web", acl.token(READS))
    problem = guarded.request(Steps=["1"], Force=True)[1]
    assert problem["type"].endswith(":no-instances")
    assert rules_in(problem["detail"], "write") == 'service_prefix "app/" { policy = "write" }'
    assert problem["denied"][0] in problem["detail"]
    assert "force" not in problem["detail"]


@pytest.mark.parametrize("reader", ["registered", "unregistered", "watching"])
def test_a_reader_cannot_block_the_forced_first_write_to_a_protected_prefix(
    guarded: Fleet, acl: AclAdmin, reader: str
) -> None:
    """It may be a forgotten application, so the write isn't the default. Later ones need a test."""
    assert guarded.call("PUT", "/v1/protection/new/", PROTECTION)[0] == 200
    token = acl.token(READS)
    if reader == "watching":
        worker, path = guarded.worker, "/v1/kv/new/?recurse&index=999"
        watch = gevent.spawn(worker.call, "GET", path, X_Consul_Token=token["SecretID"])
        worker.until(worker.blocking.queries)
        Fetchers(services(worker.app)).send_updates()
        watch.kill()
    else:
        fields = {"Unregistered": reader == "unregistered"}
        start_denied(guarded, "laptop", token, prefixes=("new/",), fields=fields)
    status, problem = guarded.request({"new/a": b"1"}, Prefix="new/")
    assert guarded.request({"new/a": b"1"}, Prefix="new/", Force=True)[1].get("State") == "done"
    assert (status, "add --force" in problem["detail"]) == (409, True)
    status, problem = guarded.request({"new/a": b"2"}, Prefix="new/", Force=True)
    assert (status, "--force" in problem["detail"]) == (409, False)


def test_force_does_not_skip_the_canaries_of_an_empty_protected_prefix(
    guarded: Fleet, acl: AclAdmin
) -> None:
    assert guarded.call("PUT", "/v1/protection/new/", PROTECTION)[0] == 200
    guarded.start("web", prefixes=("new/",))
    start_denied(guarded, "laptop", acl.token(READS), prefixes=("new/",))
    assert guarded.request({"new/a": b"1"}, Prefix="new/", Force=True)[1]["State"] == "trying"


def test_the_refusal_stays_short_and_hides_unreadable_prefixes(
    guarded: Fleet, acl: AclAdmin
) -> None:
    """One token's many processes can't crowd out another's."""
    guarded.start("web")
    for number in range(DENIALS_MAX + 2):
        token = acl.token(READS, f"reader-{number}")
        for copy in range(4):
            start_denied(guarded, f"laptop-{copy}", token, prefixes=("app/", f"private-{copy}/"))
    writer = acl.token('key_prefix "app/" { policy = "write" }', "writer")["SecretID"]
    problem = refusal(guarded, X_Consul_Token=writer)
    assert len(problem["denied"]) == DENIALS_MAX + 1
    assert "2 more tokens" in problem["denied"][-1]
    assert "private" not in json.dumps(problem)


@pytest.mark.gate
@pytest.mark.parametrize(("rules", "node"), [("", 0), ("", 1), (PERSON, 0)])
def test_losing_the_permission_after_the_start_is_not_a_crash(
    guarded: Fleet, acl: AclAdmin, rules: str, node: int
) -> None:
    """In a rolling upgrade, the node that denies a process isn't the one with its last report."""
    token = acl.token(READS + MAY_REPORT)
    guarded.start("web-1", "web-2")
    workers = [guarded.start(f"worker-{n}", token=token["SecretID"]) for n in range(2)]
    id_ = guarded.begin(Confirm="50s")
    guarded.until(id_, "confirming")
    set_rules(guarded, token, READS + rules)
    for worker in workers:
        worker.node, worker.status = node, 403
    guarded.advance(5)
    for worker in workers:
        guarded.stop(worker)
    assert (guarded.until(id_)["State"], guarded.value()) == ("done", b"2")
    assert guarded.states() == {"web-1": "current", "web-2": "current"}


UNPERMITTED = [
    "",
    PERSON,
    STAGING,
    PERSON + STAGING,
    'service_prefix "" { policy = "read" }',
    'service "web-1" { policy = "write" } service "app/" { policy = "write" }',
    'service_prefix "app/size/" { policy = "write" }',
]


def random_report(rng: random.Random, fleet: Fleet, rollout: str) -> dict[str, Any]:
    """Return a report that would matter if it came from a real instance."""
    index = fleet.worker.agent.machine.data_index
    rejection = {"Index": index, "Key": "size", "Rule": "is wrong"}
    claims = {
        "Check": rng.choice([{"Failing": True}, {"Failing": False, "Passed": index}]),
        "Trial": {"Rollout": rollout or "1"} | rng.choice([{}, {"Rejected": rejection}]),
        "Rejected": rejection,
        "Crash": "exit code 1",
        "Goodbye": True,
        "Unregistered": True,
        "Gate": True,
        "Group": "laptops",
        "Command": "web",
    }
    return {
        "Name": rng.choice(["web-1", "web-2", "laptop"]),
        "Prefixes": rng.choice([["app/"], ["staging/", "app/"], [""]]),
        "Index": index,
        "Cluster": "c1",
        "Sequence": rng.randrange(1_000),
    } | {name: claim for name, claim in claims.items() if rng.random() < 0.25}


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=pytest.mark.gate if seed < 3 else pytest.mark.slow)
        for seed in range(30)
    ],
)
def test_only_permitted_instances_decide_a_forced_rollout(
    guarded: Fleet, acl: AclAdmin, seed: int
) -> None:
    """Whatever other tokens report, a good change is promoted on time, and a bad one never is.

    They also never appear among the instances that a starting process consults.
    """
    rng = random.Random(seed)
    is_good, is_protected = seed % 3 != 2, seed % 2
    if is_protected:
        assert guarded.call("PUT", "/v1/protection/app/", PROTECTION)[0] == 200
    guarded.start("web-1", "web-2", on_candidate={} if is_good else FAILING)
    tokens = [acl.token(READS + rules, f"p{n}")["SecretID"] for n, rules in enumerate(UNPERMITTED)]
    process_ids = [process.id for process in guarded.processes] + ["laptop-1", "laptop-2"]
    author = acl.token('key_prefix "app/" { policy = "write" }', "author")["SecretID"]
    id_ = ""

    def interfere() -> bool:
        for _ in range(3):
            guarded.at = rng.choice(guarded.nodes)
            path = f"/v1/clients/{rng.choice(process_ids)}"
            report = random_report(rng, guarded, id_)
            status, response = guarded.call("PUT", path, report, X_Consul_Token=rng.choice(tokens))
            assert (status, "Trial" in response) == (403, False), report
        listing = guarded.listed()
        instances = [it for it in listing["Clients"] if it["State"] != "fetched"]
        assert sorted((it["Name"], it["Processes"]) for it in instances) == [
            ("web-1", 1),
            ("web-2", 1),
        ]
        assert not listing["Gates"]
        assert is_good or guarded.value() == b"20"
        return bool(id_) and guarded.get_rollout(id_)["State"] not in {"trying", "confirming"}

    guarded.advance(rng.randint(3, 6), interfere)
    id_ = guarded.begin(Force=True, X_Consul_Token=author)
    for verb in "abort", "promote":
        path = f"/v1/rollouts/{id_}/{verb}"
        assert guarded.call("POST", path, X_Consul_Token=rng.choice(tokens))[0] == 403
    seconds = guarded.advance(120, interfere)
    state = guarded.get_rollout(id_)["State"]
    if is_good:
        assert (state, guarded.value()) == ("done", b"2")
        assert 20 <= seconds <= 30, "it must take the bake time and the confirmation period"
    else:
        assert state == "withdrawn"


def test_a_rule_with_a_surrogate_escape_does_not_break_its_token(
    guarded: Fleet, acl: AclAdmin
) -> None:
    """JSON encoders write an emoji this way, but HCL doesn't combine the two halves."""
    token = acl.token(READS + r'service_prefix "\ud83d\ude80/" { policy = "write" }')
    assert guarded.call("GET", "/v1/kv/app/size", X_Consul_Token=token["SecretID"])[0] == 200
