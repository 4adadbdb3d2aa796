"""Tests for the Compose file and image on a real engine, with each installed Compose version."""

import json
import os
import re
import shlex
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from uuid import uuid4

import pytest
import requests
from playwright.sync_api import expect

from tests.support import peer_port
from tests.support.cluster import free_ports
from tests.support.containers import (
    NGINX_DOWNLOAD_SITE,
    PROJECT_LABEL,
    SERVICES,
    TOP,
    Cluster,
    ClusterError,
    compose,
    nginx_image,
    remove_all,
    run,
    wait_for,
)
from tests.support.terminal import COMMAND, shell_blocks
from tests.support.traffic import downloading, get, sending
from tests.support.ui.tab import CHROMIUM, Tab, chromium
from tests.tools.processes.patient_clients import Client

pytestmark = [pytest.mark.docker, pytest.mark.slow, pytest.mark.timeout(900)]

UP_SECONDS_MAX = 600
QUICKSTART = (TOP / "docs/quickstart.md").read_text(encoding="utf-8")
KEY_EXAMPLES, FAILOVER_EXAMPLES = QUICKSTART.split("\n## Survive a leader failure\n")
RECOVERY_PAGE = TOP / "docs/operations/recovery.md"
RECOVER, VERIFY_RECOVERY = shell_blocks(RECOVERY_PAGE, "Recover a Docker Compose cluster")


def succeeds(argv: list[str]) -> bool:
    """Return whether a command exists and exits with 0."""
    try:
        run(argv)
    except (OSError, ClusterError):
        return False
    return True


def check_health(container: str) -> str:
    """Run a container's configured health check and return its output."""
    check = run(["docker", "inspect", "--format={{index .Config.Healthcheck.Test 1}}", container])
    return run(["docker", "exec", container, "sh", "-c", f"{check} || true"])


with_one_compose = pytest.mark.parametrize("cluster", [0], ids=["first"], indirect=True)
"""Marker for slow tests that don't depend on the Compose version."""


@pytest.fixture(
    scope="module", params=[0, pytest.param(1, marks=pytest.mark.may_skip)], ids=["first", "second"]
)
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Start three nodes with ``make up`` in an isolated Compose project.

    docker-compose 1.29 uses the classic builder.
    """
    known = ("docker compose", "docker-compose")
    installed = [command for command in known if succeeds([*command.split(), "version"])]
    if request.param >= len(installed):
        pytest.skip(f"of {known}, only these are installed: {installed}")
    command = installed[request.param]
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("COMPOSE", command)
        environment.setenv("COMPOSE_PROJECT_NAME", f"kvorum-test-{os.getpid()}")
        environment.setenv("COMPOSE_PROFILES", "")
        # Otherwise, a stall on a busy machine triggers an election, which can fail requests.
        environment.setenv("KVORUM_RAFT_ELECTION_TIMEOUT_MS", "2000")
        for number, port in enumerate(free_ports(3), start=1):
            environment.setenv(f"NODE{number}_PORT", str(port))
        try:
            run(["make", "up"], UP_SECONDS_MAX)
            yield Cluster()
        finally:
            remove_all(f"{PROJECT_LABEL}={os.environ['COMPOSE_PROJECT_NAME']}")


def test_each_node_logs_that_it_is_ready_and_where_to_connect(cluster: Cluster) -> None:
    wanted = {(node.name, node.url) for node in cluster.nodes.values()}
    ready = re.compile(r"(\w+) is ready at (\S+)")
    wait_for(lambda: set(ready.findall(compose("logs"))) == wanted, "each node logs its URL", 60)
    assert re.findall(r"INFO .* gunicorn\.error|node[45]", compose("logs")) == []


def test_containers_run_unprivileged_on_a_read_only_root_file_system(cluster: Cluster) -> None:
    for node in cluster.nodes.values():
        status = run(["docker", "exec", node.container, "cat", "/proc/1/status"])
        fields = dict(line.split(":\t", 1) for line in status.splitlines() if ":\t" in line)
        assert fields["Uid"].split() == ["10001"] * 4
        assert int(fields["CapEff"], 16) == 0
        assert int(fields["CapBnd"], 16) == 0
        assert fields["NoNewPrivs"] == "1"
        with pytest.raises(ClusterError, match="Read-only file system"):
            run(["docker", "exec", node.container, "touch", "/opt/kvorum/written"])
        run(["docker", "exec", node.container, "touch", "/data/written", "/tmp/written"])


def test_the_image_contains_a_list_of_its_installed_packages(cluster: Cluster) -> None:
    """The list names kvorum's own packages, their dependencies and Debian's packages."""
    container = next(iter(cluster.nodes.values())).container
    listing = run(["docker", "exec", container, "cat", "/opt/kvorum/contents.cdx.json"])
    names = {component["name"] for component in json.loads(listing)["components"]}
    assert {"kvorum", "kvorum-raft", "kvorum-server", "flask", "python", "libc6"} <= names


def test_container_is_healthy_if_livez_answers(cluster: Cluster) -> None:
    health = ["docker", "inspect", "--format", "{{.State.Health.Status}}"]
    health += [node.container for node in cluster.nodes.values()]
    wait_for(lambda: run(health).split() == ["healthy"] * 3, "the nodes are healthy", 120)
    for node in cluster.nodes.values():
        assert (
            run(["docker", "exec", node.container, "/opt/kvorum/healthcheck.sh"]) == "/livez: 200"
        )
    elsewhere = ["--env", "KVORUM_API_BIND=127.0.0.1:9", cluster.nodes["node1"].container]
    with pytest.raises(ClusterError, match="exited with 1"):
        run(["docker", "exec", *elsewhere, "/opt/kvorum/healthcheck.sh"])


@pytest.mark.usefixtures("cluster")
@with_one_compose
def test_a_node_that_has_never_joined_is_unhealthy() -> None:
    """This makes ``docker compose up --wait`` fail if no cluster forms."""
    lost = ["-e", "KVORUM_DISCOVER=nowhere.invalid"]
    node = compose("run", "--detach", "--no-deps", *lost, "node4")
    try:
        live = ["docker", "exec", node, "/opt/kvorum/healthcheck.sh"]
        wait_for(lambda: succeeds(live), "the node answers", 120)
        assert check_health(node) == "/readyz: 503"
    finally:
        run(["docker", "rm", "--force", node])


@with_one_compose
def test_the_peer_port_refuses_clients_that_are_not_cluster_members(cluster: Cluster) -> None:
    """Every route rejects six kinds of unauthorized clients before reading the request body.

    Compose doesn't publish the peer port, so the check runs in an extra container that shares a
    node's network and mounts the CA's volumes.
    """
    node = cluster.leader()
    members = requests.get(f"{node.url}/v1/cluster/members", timeout=60).json()["members"]
    image = run(["docker", "inspect", "--format", "{{.Image}}", node.container])
    network = ["--network", f"container:{node.container}"]
    volumes = ["--volumes-from", f"{compose('ps', '-q', 'authority')}:ro"]
    python = ["docker", "run", "--rm", *network, *volumes, "--entrypoint", "python", image]
    program = Path(peer_port.__file__).read_text()
    refused = run([*python, "-c", program, "/authority", json.dumps(members)])
    assert int(refused) == 3 * len(peer_port.ROUTES) * 6


def run_example(command: str, cluster: Cluster) -> str:
    """Run a documented command with the test cluster's ports and Compose, and return its output."""
    command = re.sub(
        r"http://127\.0\.0\.1:850(\d)", lambda found: cluster.nodes[f"node{found[1]}"].url, command
    )
    if os.environ["COMPOSE"] == "docker-compose":
        command = command.replace("docker compose up --detach --wait", "make up")
    command = command.replace("compose exec", "compose exec -T")
    command = command.replace("docker compose", os.environ["COMPOSE"])
    return run(["bash", "-c", command], UP_SECONDS_MAX)


def make_node1_leader(cluster: Cluster) -> None:
    """Transfer leadership with the quickstart's command, since the examples assume node1 leads."""
    if cluster.leader().name != "node1":
        run_example(re.findall(r"\$ (.* member transfer .*)", QUICKSTART)[0], cluster)
    cluster.wait_ready(cluster.nodes.values())


def test_quickstart_explains_every_container(cluster: Cluster) -> None:
    """The quickstart's table matches ``docker compose ps``, including the certificate authority."""
    project = f"label={PROJECT_LABEL}={os.environ['COMPOSE_PROJECT_NAME']}"
    service = '{{.Label "com.docker.compose.service"}}'
    running = set(run(["docker", "ps", "--filter", project, "--format", service]).split())
    documented = set(re.findall(r"(?m)^\| `(\w+)`", KEY_EXAMPLES))
    assert set(cluster.nodes) < running - {"redis"} == documented


@with_one_compose
def test_quickstart_key_examples_print_the_documented_output(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the indexes may differ from the page."""
    index = re.compile(r'(?<=Index": )[1-9]\d*')
    watches: list[Future[str]] = []
    with ThreadPoolExecutor() as first_terminal:
        for command, expected in COMMAND.findall(KEY_EXAMPLES):
            if command.startswith("INDEX="):
                # The watch must see its change before the next example overwrites it.
                for watch in watches:
                    assert f"immediately prints `{watch.result(60)}`" in KEY_EXAMPLES
                monkeypatch.setenv("INDEX", run_example(f"{command}; echo $INDEX", cluster))
            elif "&index=" in command:
                watches.append(first_terminal.submit(run_example, command, cluster))
            else:
                printed = run_example(command, cluster)
                assert index.sub("N", printed) == index.sub("N", expected.strip()), command
    assert len(watches) == 1


def wait_for_log_lines(command: str, expected: str, since: str, cluster: Cluster) -> None:
    """Wait until the expected lines, ignoring their numbers, are logged after ``since``."""
    wanted = set(re.sub(r"\d+", "N", expected).splitlines()) - {"..."}

    def are_logged() -> bool:
        # Some Compose versions print an "erase line" escape sequence even into a pipe.
        lines = run_example(command, cluster).replace("\x1b[2K", "").splitlines()
        return wanted <= {re.sub(r"\d+", "N", line) for line in lines if line >= since}

    wait_for(are_logged, f"the logs contain {expected}", 60)


@with_one_compose
def test_quickstart_failover_examples_print_the_documented_output(cluster: Cluster) -> None:
    """The default logs show the election and the catch-up, and the cluster regains its quorum."""
    run_example("curl -X PUT -d hola http://127.0.0.1:8501/v1/kv/app/greeting", cluster)
    make_node1_leader(cluster)
    survivor = cluster.nodes["node2"]
    examples = COMMAND.findall(FAILOVER_EXAMPLES)
    assert len(examples) > 10

    def has_no_leader() -> bool:
        return not requests.get(f"{survivor.url}/v1/status/leader", timeout=60).json()

    last_event = ""
    with cluster.restarting_on_exit():
        for command, expected in examples:
            if command.startswith("curl"):
                assert run_example(command, cluster) == expected.strip(), command
            elif "compose logs" in command:
                wait_for_log_lines(command, expected, last_event, cluster)
            elif "member transfer" not in command:
                last_event = datetime.now(UTC).isoformat()
                run_example(command, cluster)
                # The test cluster has a longer election timeout, so let each event take effect.
                if "compose kill" in command:
                    cluster.wait_ready([survivor])
                elif "compose stop" in command:
                    wait_for(has_no_leader, "the quorum is lost", 60)
                    assert check_health(survivor.container) == "/livez: 200"
                else:
                    cluster.wait_ready(cluster.nodes.values())


@pytest.mark.parametrize(
    "cluster",
    [pytest.param(0, marks=pytest.mark.gate), pytest.param(1, marks=pytest.mark.may_skip)],
    ids=["first", "second"],
    indirect=True,
)
def test_readme_commands_print_the_documented_output(cluster: Cluster) -> None:
    """The nodes also use a Redis that starts after them."""
    section = (TOP / "README.md").read_text().split("\n## Try it\n")[1].split("\n## ")[0]
    examples = COMMAND.findall(section)
    assert len(examples) > 5
    make_node1_leader(cluster)
    with cluster.restarting_on_exit():
        for command, expected in examples:
            printed = run_example(command, cluster)
            assert not expected or printed == expected.strip(), command
        cluster.nodes = Cluster().nodes
    url = f"{cluster.nodes['node2'].url}/v1/kv/greeting?raw&cached"
    wait_for(lambda: requests.get(url, timeout=60).headers.get("X-Cache") == "HIT", "a hit", 60)
    cluster.wait_ready(cluster.nodes.values())


@with_one_compose
def test_node_keeps_its_name_after_reconnecting_to_the_network(cluster: Cluster) -> None:
    container = cluster.nodes["node1"].container
    network = run(["docker", "inspect", "--format={{.HostConfig.NetworkMode}}", container])
    try:
        run(["docker", "network", "disconnect", network, container])
        run(["docker", "network", "connect", network, container])
        assert run(["docker", "exec", cluster.nodes["node2"].container, "getent", "hosts", "node1"])
    finally:
        run(["docker", "network", "disconnect", network, container])
        aliases = ["--alias=node1", "--alias=kvorum-nodes"]
        run(["docker", "network", "connect", *aliases, network, container])
    ready = f"{cluster.nodes['node1'].url}/readyz"
    wait_for(lambda: succeeds(["curl", "--fail", ready]), "the node rejoins", 120)


def test_settings_reach_the_nodes(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The data directory is an exception, because it has to stay on the volume."""
    monkeypatch.setenv("KVORUM_DATA_DIR", "/elsewhere")
    monkeypatch.setenv("KVORUM_WORKERS", "3")
    printed = compose("run", "--rm", "--no-deps", "node1", "server", "--print-config")
    assert "workers = 3 " in printed
    assert 'data_dir = "/data" ' in printed
    assert len(cluster.nodes) == 3


@pytest.mark.skipif(not CHROMIUM, reason="chromium is not installed")
@with_one_compose
def test_web_ui_of_a_killed_node_links_to_the_others(cluster: Cluster) -> None:
    """The page links to the other nodes' published ports and reconnects automatically."""
    own = cluster.leader()
    with chromium() as browser:
        tab = Tab(browser, own.url)
        tab.open("members")
        expect(tab.page.locator("td a[href^=http]")).to_have_count(3)
        banner = tab.page.locator("#banner")
        with cluster.restarting_on_exit():
            cluster.stop([own], kill=True)
            expect(banner).to_contain_text(f"{own.name} isn't responding")
            for node in cluster.others(own):
                link = banner.get_by_role("link", name=node.name)
                expect(link).to_have_attribute("href", f"{node.url}/ui/members")
            other = Tab(browser, cluster.others(own)[0].url)
            other.open("")
            other.expect_text(f"docker compose start {own.name}", ".problems")
        cluster.wait_ready(cluster.nodes.values())
        expect(banner).to_be_empty()
        assert tab.faults + other.faults == []


@with_one_compose
def test_data_survive_losing_all_containers_and_one_volume(cluster: Cluster) -> None:
    """The node that loses its volume recovers the data from its peers."""
    nodes = list(cluster.nodes.values())
    value = bytes(range(256)) * 2048
    assert requests.put(f"{nodes[0].url}/v1/kv/outlives", value, timeout=30).json() is True
    cluster.stop(nodes, kill=True)
    cluster.start(nodes)
    cluster.wait_ready(nodes)
    before = cluster.incarnation(nodes[0])
    node = cluster.wipe(nodes[0])
    wait_for(lambda: cluster.incarnation(node) not in {None, before}, "a new voter", 120)
    cluster.wait_ready([node])
    assert requests.get(f"{node.url}/v1/kv/outlives?raw&stale", timeout=30).content == value


@with_one_compose
@pytest.mark.parametrize("is_removed", [False, True], ids=["member", "removed"])
def test_replacement_recipes_keep_every_key(cluster: Cluster, *, is_removed: bool) -> None:
    key = f"replaced/{uuid4()}"
    node = cluster.nodes["node3"]
    assert requests.put(f"{node.url}/v1/kv/{key}", b"intact", timeout=30).json() is True
    before = cluster.incarnation(node)
    page = TOP / "docs/operations/docker-compose.md"
    recipe, recipe_after_removal, verify = shell_blocks(page, "Replace a node")
    if is_removed:
        run_example("docker compose exec node1 kvorum member remove node3 --yes", cluster)
        recipe = recipe_after_removal
    run_example(recipe.replace("kvorum_", f"{os.environ['COMPOSE_PROJECT_NAME']}_"), cluster)
    cluster.nodes = Cluster().nodes  # node3 has a new container
    cluster.wait_ready([node])
    run_example(verify, cluster)
    assert cluster.incarnation(node) not in {None, before}
    assert requests.get(f"{node.url}/v1/kv/{key}?raw&stale", timeout=30).text == "intact"


def lose_quorum(cluster: Cluster, survivor: str) -> str:
    """Write a new key, delete every volume but the survivor's, and return the key."""
    key = f"recovered/{uuid4()}"
    url = f"{cluster.nodes[survivor].url}/v1/kv/{key}"
    assert requests.put(url, b"intact", timeout=30).json() is True
    assert requests.get(f"{url}?consistent", timeout=30).ok  # waits for the survivor to apply it
    lost = cluster.others(cluster.nodes[survivor])
    cluster.stop(lost, kill=True)
    for node in lost:
        cluster.wipe(node)
    wait_for_diagnosis(cluster, survivor)
    return key


def wait_for_diagnosis(cluster: Cluster, survivor: str) -> None:
    """Wait until the survivor reports that both other nodes are running without their data."""
    status = f"docker compose exec {survivor} kvorum status 2>&1 || true"

    def is_diagnosed() -> bool:
        output = run_example(status, cluster)
        return output.count("lost its data") >= 2 and "network" not in output

    wait_for(is_diagnosed, "the survivor reports the lost volumes", 120)


def check_recovery(cluster: Cluster, key: str) -> None:
    """Check that every node rejoins as a voter and has the key."""
    nodes = cluster.nodes.values()
    cluster.wait_ready(nodes)
    wait_for(lambda: all(map(cluster.incarnation, nodes)), "three voters", 120)
    run_example(VERIFY_RECOVERY, cluster)
    for node in nodes:
        assert requests.get(f"{node.url}/v1/kv/{key}?raw&stale", timeout=30).text == "intact"


@with_one_compose
@pytest.mark.parametrize("survivor", SERVICES)
def test_recovery_recipe_works_after_naming_the_wrong_survivor(
    cluster: Cluster, survivor: str
) -> None:
    key = lose_quorum(cluster, survivor)
    wrong = cluster.others(cluster.nodes[survivor])[0].name
    with pytest.raises(ClusterError, match="choose a node that still has its data"):
        run_example(f"SURVIVOR={wrong}\n{RECOVER}", cluster)
    run_example("docker compose up --detach", cluster)
    wait_for_diagnosis(cluster, survivor)
    run_example(f"SURVIVOR={survivor}\n{RECOVER}", cluster)
    check_recovery(cluster, key)


@with_one_compose
def test_recovery_recipe_refuses_to_split_a_healthy_cluster(cluster: Cluster) -> None:
    with cluster.restarting_on_exit(), pytest.raises(ClusterError, match="still running"):
        run_example(f"SURVIVOR=node1\n{RECOVER}", cluster)
    cluster.wait_ready(cluster.nodes.values())


@with_one_compose
def test_recovery_recipe_refuses_while_the_other_nodes_are_stopped(cluster: Cluster) -> None:
    with cluster.restarting_on_exit(), pytest.raises(ClusterError, match="reach node1, node3"):
        run_example(f"docker compose stop node1 node3\nSURVIVOR=node2\n{RECOVER}", cluster)
    cluster.wait_ready(cluster.nodes.values())
    run_example(VERIFY_RECOVERY, cluster)


@with_one_compose
def test_comparing_recipe_never_sets_aside_the_only_copy(cluster: Cluster) -> None:
    """It stops if node1 is empty, and works once the names are swapped."""
    key = lose_quorum(cluster, "node2")
    recipe, _for_five_nodes = shell_blocks(RECOVERY_PAGE, "If several nodes have data")
    recipe = recipe.replace("kvorum_", f"{os.environ['COMPOSE_PROJECT_NAME']}_")
    with pytest.raises(ClusterError, match="choose a node that still has its data"):
        run_example(recipe, cluster)
    swapped = {"node1": "node2", "node2": "node1"}
    run_example(re.sub(r"node[12]", lambda name: swapped[name[0]], recipe), cluster)
    check_recovery(cluster, key)


@with_one_compose
def test_recovery_recipe_works_after_emptying_two_corrupt_nodes(cluster: Cluster) -> None:
    key = f"recovered/{uuid4()}"
    url = f"{cluster.nodes['node1'].url}/v1/kv/{key}"
    assert requests.put(url, b"intact", timeout=30).json() is True
    assert requests.get(f"{url}?consistent", timeout=30).ok
    corrupt = cluster.others(cluster.nodes["node1"])
    cluster.stop(corrupt)
    overwrite = "dd if=/dev/zero of=/data/log.db bs=16k count=1 conv=notrunc"
    for node in corrupt:
        compose("run", "--rm", "--entrypoint", "sh", node.name, "-c", overwrite)
    cluster.start(corrupt)
    with pytest.raises(ClusterError, match="leave it running empty"):
        run_example(f"SURVIVOR=node1\n{RECOVER}", cluster)
    run_example("docker compose up --detach", cluster)
    (recipe,) = shell_blocks(RECOVERY_PAGE, "If other nodes have corrupt data")
    for node in corrupt:
        run_example(f"CORRUPT={node.name}\n{recipe}", cluster)
    wait_for_diagnosis(cluster, "node1")
    run_example(f"SURVIVOR=node1\n{RECOVER}", cluster)
    check_recovery(cluster, key)


@with_one_compose
def test_cluster_grows_to_five_nodes_and_shrinks_back(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Uses the commands in the operations guide.

    ``make up`` must include services from a quoted profile and those started with ``--profile``.
    """

    def voters() -> list[str]:
        found = requests.get(f"{cluster.leader().url}/v1/cluster/members", timeout=60).json()
        return sorted(
            member["name"] for member in found["members"] if member["suffrage"] == "voter"
        )

    for number, port in enumerate(free_ports(2), start=4):
        monkeypatch.setenv(f"NODE{number}_PORT", str(port))
    kept = (TOP / ".env").read_text() if (TOP / ".env").exists() else ""
    (tmp_path / ".env").write_text(f'{kept}\nCOMPOSE_PROFILES="five" # quoted\r\n')
    quoted = f"COMPOSE={os.environ['COMPOSE']} --env-file {tmp_path / '.env'}"
    compose("--profile", "cache", "up", "--detach", "--no-recreate")
    up = ["env", "-u", "COMPOSE_PROFILES", quoted, "bash", "-c", "make up 2>&1"]
    assert "node3 node4 node5 redis\n" in run(up, UP_SECONDS_MAX)
    wait_for(lambda: len(voters()) == 5, "five nodes vote", 120)
    compose("exec", "-T", "node1", "kvorum", "member", "keep", *cluster.nodes)
    compose("--profile", "five", "rm", "--stop", "--force", "node4", "node5")
    assert voters() == list(cluster.nodes)


def test_changed_settings_restart_one_node_at_a_time(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No request fails twice while the backup guide's command runs.

    No container is replaced if the settings are unchanged or invalid.
    """
    page = (TOP / "docs/operations/backups.md").read_text()
    (restart,) = re.findall(r"backups\.yml >> \.env\n(.*)", page)
    before = Cluster().nodes  # an earlier test may have replaced a container
    monkeypatch.setenv("KVORUM_LOG_LEVEL", "loud")
    with pytest.raises(ClusterError, match="the new settings are invalid"):
        run(["make", "upgrade"], UP_SECONDS_MAX)
    assert Cluster().nodes == before

    monkeypatch.setenv("KVORUM_LOG_LEVEL", "warning")
    ports = [int(node.url.rpartition(":")[2]) for node in before.values()]
    client = Client(0, ports, pause_seconds=0.1)
    client.start()
    try:
        run(restart.split(), UP_SECONDS_MAX)
    finally:
        client.stopping.set()
        client.join()
    cluster.nodes = Cluster().nodes
    assert client.violations == []
    assert client.repeated > 0
    for node in cluster.nodes.values():
        assert run(["docker", "exec", node.container, "printenv", "KVORUM_LOG_LEVEL"]) == "warning"
    run(["make", "up"], UP_SECONDS_MAX)
    assert Cluster().nodes == cluster.nodes


def test_another_user_can_run_the_image(cluster: Cluster) -> None:
    """OpenShift runs images as an arbitrary user in group 0, who needs write access to all
    volumes.
    """
    image = run(["docker", "inspect", "--format", "{{.Image}}", cluster.nodes["node1"].container])
    options = ["--user", "1000680000:0", "--read-only", "--tmpfs", "/tmp", "--cap-drop", "ALL"]
    folders = ["/authority", "/tls/node1", "/tls/node2", "/tls/node3"]
    touch = [*(f"--volume={folder}" for folder in folders), "--entrypoint", "touch", image]
    run(["docker", "run", "--rm", *options, *touch, *(f"{folder}/new" for folder in folders)])
    alone = ["--name", "n1", "--initial-cluster", "n1=http://127.0.0.1:8300", "--peer-tls", "off"]
    node = run(["docker", "run", "--detach", *options, image, "server", *alone])
    try:
        ready = ["docker", "exec", node, "/opt/kvorum/healthcheck.sh", "--ready"]
        wait_for(lambda: succeeds(ready), "the node is ready", seconds=120)
        run(["docker", "exec", node, "kvorum", "kv", "put", "greeting", "hello"])
    finally:
        run(["docker", "rm", "--force", "--volumes", node])


@with_one_compose
def test_shop_example_starts_with_imported_settings(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """examples/compose.yml imports the settings, and starts three instances that follow them."""
    ports = free_ports(3)
    for number, port in enumerate(ports, start=1):
        monkeypatch.setenv(f"WEB{number}_PORT", str(port))
    monkeypatch.setenv("COMPOSE_FILE", "docker-compose.yml:examples/compose.yml")
    compose("up", "--detach", "--no-recreate")
    url = cluster.leader().url
    assert requests.put(f"{url}/v1/kv/shop/prod/banner", data=b"Sale", timeout=60).text == "true"

    def are_current() -> bool:
        found = requests.get(f"{url}/v1/clients?prefix=shop/", timeout=60).json()["Clients"]
        names = {instance["Name"] for instance in found if instance["State"] == "current"}
        return names == {"shop@web-1", "shop@web-2", "shop@web-3"}

    wait_for(are_current, "all instances use the change", 120)
    for port in ports:
        assert requests.get(f"http://127.0.0.1:{port}/", timeout=60).json()["banner"] == "Sale"


@pytest.fixture
def nginx(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Configure Compose and the CLI for the nginx recipe, and yield the URL that nginx will use."""
    (port,) = free_ports(1)
    monkeypatch.setenv("NGINX_PORT", str(port))
    monkeypatch.setenv("COMPOSE_FILE", "docker-compose.yml:examples/sidecar/compose.yml")
    monkeypatch.setenv("KVORUM_HTTP_ADDR", cluster.leader().url)
    monkeypatch.setenv("PATH", f"{sys.prefix}/bin", prepend=os.pathsep)
    with nginx_image() as image:
        monkeypatch.setenv("NGINX_IMAGE", image)
        yield f"http://127.0.0.1:{port}/"
        print(compose("logs", "nginx", "nginx-sidecar"))
        compose("rm", "--stop", "--force", "-v", "nginx-sidecar", "nginx")


@with_one_compose
def test_nginx_recipe_interrupts_no_requests_or_downloads(cluster: Cluster, nginx: str) -> None:
    """A good change completes under traffic, and a typo is rejected."""
    setup, change = shell_blocks(TOP / "docs/guides/sidecar-recipes.md", "nginx in Compose")
    store, protect, _start = setup.splitlines()
    run(shlex.split(store))
    url = cluster.leader().url
    site = f"{url}/v1/kv/edge/nginx/site.conf"
    assert requests.put(site, NGINX_DOWNLOAD_SITE, timeout=60).ok
    run(shlex.split(protect))
    assert "is protected" in requests.put(site, "retrun 200;", timeout=60).text
    compose("up", "--detach", "nginx", "nginx-sidecar")  # docker-compose 1.29 has no --wait

    def is_ready() -> bool:
        listed = requests.get(f"{url}/v1/clients?prefix=edge/", timeout=60).json()["Clients"]
        return bool(listed) and succeeds(["curl", "--fail", nginx])

    wait_for(is_ready, "an instance can try the change", 120)
    compose("exec", "-T", "nginx-sidecar", "truncate", "-s", "10G", "/run/nginx/download")
    with sending(lambda: get(nginx)) as traffic, downloading(f"{nginx}download") as download:
        run(shlex.split(change))
        with pytest.raises(ClusterError, match="exited with 15"):
            run(shlex.split(change.replace("return", "retrun")))
    print(f"requests: {traffic}; download: {download}")
    assert traffic.failures == download.failures == []
    assert get(nginx) == b"Sale"


def test_make_down_removes_all_containers_including_redis_and_keeps_the_keys(
    cluster: Cluster,
) -> None:
    """No profile has to be set. The nodes exit on SIGTERM, so Docker doesn't have to kill them."""
    url = f"{cluster.leader().url}/v1/kv/compose/kept"
    assert requests.put(url, data=b"kept", timeout=60).text == "true"
    label = f"label={PROJECT_LABEL}={os.environ['COMPOSE_PROJECT_NAME']}"
    assert 128 + signal.SIGKILL not in cluster.stop(list(cluster.nodes.values()))
    run(["make", "down"])
    assert run(["docker", "ps", "--all", "--quiet", "--filter", label]) == ""
    compose("--profile", "cache", "up", "--detach")
    cluster.nodes = Cluster().nodes
    cluster.wait_ready(cluster.nodes.values())
    assert len(run(["docker", "ps", "--quiet", "--filter", label]).split()) == 5
    assert requests.get(f"{url}?raw", timeout=60).text == "kept"
