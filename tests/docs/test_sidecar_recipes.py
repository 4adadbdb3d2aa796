"""The sidecar recipes run as printed and under traffic, on three machines and a cluster with ACLs.

Run with ``-rP`` to see how many requests failed on each machine during a good change.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import psycopg
import pytest

from tests.support.acl_admin import MAY_REPORT
from tests.support.acl_cluster import AclCluster
from tests.support.cluster import free_ports
from tests.support.installed import Program
from tests.support.machines import Machine, machines
from tests.support.polling import wait_until
from tests.support.terminal import TOP
from tests.support.traffic import Traffic, downloading, get, keeping_alive, sending

pytestmark = [
    pytest.mark.processes,
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root, for namespaces"),
]
WITHDRAWN = 15
RECIPES_PAGE = "guides/sidecar-recipes.md"
TRAEFIK_PAGE = "integrations.md"
DEBIAN_GOPATH = Path("/usr/share/gocode")


class Clients(NamedTuple):
    """One machine's traffic: requests on new connections, and one long-lived connection."""

    requests: Traffic
    long_lived: Traffic


@contextmanager
def web_clients(port: int = 80, download_port: int = 80) -> Iterator[Clients]:
    """Request a page ten times per second while a download is in progress."""
    with (
        sending(partial(get, f"http://127.0.0.1:{port}/")) as requests,
        downloading(f"http://127.0.0.1:{download_port}/download") as download,
    ):
        yield Clients(requests, download)


@contextmanager
def prometheus_clients() -> Iterator[Clients]:
    """Run a query ten times per second, both on new connections and on a persistent one."""
    url = "http://127.0.0.1:9090/api/v1/query?query=up"
    with sending(partial(get, url)) as requests, keeping_alive(url) as connection:
        yield Clients(requests, connection)


@contextmanager
def database_clients(port: int) -> Iterator[Clients]:
    """Log in and run a query four times per second while a transaction is open."""
    url = f"postgresql://health:secret@127.0.0.1:{port}/shop?sslmode=disable"

    def query() -> None:
        with psycopg.connect(url) as connection:
            connection.execute("select 1")

    with (
        psycopg.connect(url) as session,
        sending(query, pause_seconds=0.25) as requests,
        sending(lambda: session.execute("select 1"), pause_seconds=1) as transaction,
    ):
        yield Clients(requests, transaction)


@dataclass(frozen=True)
class Case:
    """A recipe's prerequisites, and how the test reconfigures its application.

    :ivar setup: a script that starts the application before the recipe is applied.
    :ivar change: ``apply`` options that configure the application with the number ``$VALUE``.
    :ivar typo: a value that makes the configuration files invalid.
    :ivar ask: a command that queries the running application for the number.
    :ivar clients: sends traffic to the application.
    """

    program: str
    setup: str
    change: str
    typo: str
    ask: str
    clients: Callable[[], AbstractContextManager[Clients]] = web_clients


# Without Debian's five-second limit, a restart that waits for the download fails on any machine.
NGINX = """
echo STOP_SCHEDULE=QUIT/600 >> /etc/default/nginx
truncate -s 10G /var/www/html/download
service nginx start
"""
BACKEND = """
mkdir /run/backend
truncate -s 10G /run/backend/download
python -m http.server --bind 127.0.0.1 --directory /run/backend 8000 &
until curl -sI 127.0.0.1:8000; do sleep 0.1; done
"""
DATABASE = """
service postgresql start
runuser -u postgres -- psql -c "create user health password 'secret'" -c 'create database shop'
echo '*:*:*:health:secret' > .pgpass; chmod 600 .pgpass
"""
# Stop with SIGINT, which waits for open transactions, as Debian's systemd unit does.
PGBOUNCER = r"""
sed -i 's|--retry 30|--retry INT/600|' /etc/init.d/pgbouncer
echo '"health" "secret"' > /etc/pgbouncer/userlist.txt
sed -i -e '/^\[databases]/a shop = host=127.0.0.1' -e '/^\[pgbouncer]/a stats_users = health' \
  /etc/pgbouncer/pgbouncer.ini
service pgbouncer start
"""
HAPROXY = """
cat >> /etc/haproxy/haproxy.cfg <<END
backend files
  server local 127.0.0.1:8000
frontend shop
  bind :80
  default_backend files
END
service haproxy start
"""
TRAEFIK = """
mkdir -p /etc/traefik/routes
echo 'http: {routers: {shop: {rule: "Path(`/`)", service: ping@internal}}}' \
  > /etc/traefik/routes/shop.yaml
cat > /etc/traefik/routes/files.yaml <<'END'
http:
  routers: {files: {rule: "Path(`/download`)", service: files}}
  services: {files: {loadBalancer: {servers: [{url: "http://127.0.0.1:8000"}]}}}
END
cat > /etc/init.d/traefik <<END
#!/bin/sh
start-stop-daemon --stop --retry TERM/60 --pidfile /run/traefik.pid
start-stop-daemon --start --background --make-pidfile --pidfile /run/traefik.pid \
  --exec $(command -v traefik) -- --global.checknewversion=false --ping.manualrouting \
  --entrypoints.web.transport.lifecycle.gracetimeout=100ms \
  --api.insecure --entrypoints.web.address=:80 --providers.file.directory=/etc/traefik/routes
END
chmod +x /etc/init.d/traefik
service traefik restart
"""
# The page expects a node on port 8501 and the shop on port 8001. The grace timeout is the default.
TRAEFIK_LISTEN = """
socat TCP-LISTEN:8501,bind=127.0.0.1,fork TCP:${KVORUM_HTTP_ADDR##*/} &
socat TCP-LISTEN:8001,bind=127.0.0.1,fork TCP:127.0.0.1:8000 &
kvorum apply --prefix traefik/http/routers/traffic/ --yes \
  --set 'rule=Host(`127.0.0.1`)' --set service=shop
echo exec traefik --global.checknewversion=false --entrypoints.web.address=127.0.0.1:8080 \
  --api.insecure --entrypoints.traefik.address=127.0.0.1:8081 \
  --providers.consul.endpoints=127.0.0.1:8500 > /run/traefik.start
"""
GO = """
mkdir /run/shop
truncate -s 10G /run/shop/download
echo 'pool: {size: 10}' > shop.yaml
echo "exec $(command -v shop)" > /run/shop.start
"""
# The machines don't run systemd. A service is started by the script /run/NAME.start.
SYSTEMCTL = """#!/bin/bash
service=/run/${@: -1}
case $1 in
  show) cat $service.pid ;;
  kill) kill -s $3 $(cat $service.pid) ;;
  restart)
    start-stop-daemon --stop --retry TERM/90 --pidfile $service.pid
    start-stop-daemon --start --background --make-pidfile --pidfile $service.pid \
      --startas /bin/sh -- $service.start ;;
  *) exit 2 ;;
esac
"""
CASES = {
    "nginx": Case(
        "nginx",
        NGINX,
        "--set 'users=a:{PLAIN}b' --set \"conf.d/shop.conf=server { listen 81; root /var/www/html;"
        ' auth_basic shop; auth_basic_user_file users; add_header Size $VALUE; }"',
        "1; lisen 82",
        "curl -sI -u a:b 127.0.0.1:81/index.nginx-debian.html",
    ),
    "HAProxy": Case(
        "haproxy",
        BACKEND + HAPROXY,
        '--set "new.map=127.0.0.1 $VALUE" --set "haproxy.cfg=$(cat haproxy/haproxy.cfg)\n'
        ' http-after-response set-header Size %[src,map_ip_int(/etc/haproxy/new.map)]\n"',
        "1\n10.0.0.300 1",
        "curl -sI 127.0.0.1",
    ),
    "Traefik": Case(
        "traefik",
        BACKEND + TRAEFIK,
        '--set "shop.yaml=$(sed "s/service:/priority: $VALUE, &/" routes/shop.yaml)"',
        "{1",
        "curl -s 127.0.0.1:8080/api/http/routers/shop@file",
    ),
    "Prometheus": Case(
        "prometheus",
        "service prometheus start",
        '--set "prometheus.yml=$(sed "s/monitor: .*/monitor: $VALUE/" prometheus/prometheus.yml)"',
        "{1",
        "curl -s 127.0.0.1:9090/api/v1/status/config",
        prometheus_clients,
    ),
    "pgbouncer": Case(
        "pgbouncer",
        DATABASE + PGBOUNCER,
        '--set "pgbouncer.ini=$(cat pgbouncer/pgbouncer.ini)\nserver_lifetime = $VALUE\n"',
        "1O",
        "psql -h 127.0.0.1 -p 6432 -U health pgbouncer -c 'show config'",
        partial(database_clients, 6432),
    ),
    "PostgreSQL": Case(
        "pg_ctlcluster",
        DATABASE,
        '--set "conf.d/shop.conf=work_mem = $VALUE"',
        "1O",
        "psql -h 127.0.0.1 -U health shop -c 'show work_mem'",
        partial(database_clients, 5432),
    ),
    "Templates": Case(
        "vault",
        NGINX + "echo test > /etc/vault-token; until vault status; do sleep 1; done",
        '--set "banner=$VALUE" --set "status=20${VALUE: -1}"',
        "1O",
        "curl -s 127.0.0.1:8080",
        partial(web_clients, 8080),
    ),
    "Go": Case(
        "go",
        GO,
        '--set "shop.yaml=pool: {size: $VALUE}"',
        "{1",
        "curl -s 127.0.0.1:8080",
        partial(web_clients, 8080, download_port=8080),
    ),
    "Traefik --listen": Case(
        "traefik",
        BACKEND + TRAEFIK_LISTEN,
        '--set "http/routers/shop/priority=$VALUE"',
        "1O",
        "curl -s 127.0.0.1:8081/api/http/routers/shop@consul",
        partial(web_clients, 8080, download_port=8080),
    ),
}


def code_blocks(page: str, title: str, language: str = "sh") -> list[str]:
    """Return the code blocks in one section of a documentation page."""
    text = (TOP / "docs" / page).read_text()
    section = text.split(f"\n## {title}\n")[1].partition("\n## ")[0]
    return re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)


def recipe_scripts(title: str) -> list[str]:
    """Return a recipe's scripts for storing the keys, starting the sidecar, and running a drill."""
    if title != "Traefik --listen":
        return code_blocks(RECIPES_PAGE, title)
    (routes,) = code_blocks(TRAEFIK_PAGE, "Traefik", "yaml")
    setup, _policy, sidecar, drill = code_blocks(TRAEFIK_PAGE, "Traefik")
    import_routes = setup.splitlines()[0]
    store = f"cat > routes.yaml <<'END'\n{routes}END\n{import_routes}"
    start = f"""{sidecar.strip()} &
        until curl -fs '127.0.0.1:8500/v1/kv/traefik/?keys'; do sleep 1; done
        systemctl restart traefik"""
    return [store, start, drill]


def build_go_server(folder: Path) -> None:
    """Compile the Go recipe's code into ``folder/shop``, using Debian's Viper package."""
    if not (DEBIAN_GOPATH / "src/github.com/spf13/viper").exists():
        pytest.skip("needs golang-github-spf13-viper-dev")
    (snippet,) = code_blocks(RECIPES_PAGE, "Go", "go")
    (folder / "shop.go").write_text(Path(__file__).with_name("shop.go").read_text() + snippet)
    environ = {**os.environ, "GO111MODULE": "off", "GOPATH": str(DEBIAN_GOPATH)}
    subprocess.run(["go", "build", "shop.go"], cwd=folder, env=environ, check=True)


@pytest.fixture
def fleet(with_acls: AclCluster, title: str, tmp_path: Path) -> Iterator[list[Machine]]:
    """Run a recipe's application on three machines."""
    case = CASES[title]
    if not shutil.which(case.program):
        pytest.skip(f"needs {case.program}")
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "systemctl").write_text(SYSTEMCTL)
    (programs / "systemctl").chmod(0o755)
    if case.program == "go":
        build_go_server(programs)
    urls = [node.url for node in with_acls.nodes]
    variables = {"KVORUM_HTTP_ADDR": ",".join(urls), "KVORUM_HTTP_TOKEN": with_acls.token}
    if "systemctl" in "".join(recipe_scripts(title)):
        variables["PATH"] = f"{programs}:{sys.prefix}/bin:{os.environ['PATH']}"
    with ExitStack() as stack:
        if case.program == "vault":
            address = f"127.0.0.1:{free_ports(2)[0]}"
            options = "-dev", "-dev-root-token-id=test", f"-dev-listen-address={address}"
            stack.enter_context(Program("vault", tmp_path).running("server", *options))
            variables["VAULT_ADDR"] = f"http://{address}"
            urls.append(variables["VAULT_ADDR"])
        ports = [urlsplit(url).port for url in urls]
        started = stack.enter_context(machines(tmp_path, 3, ports, variables))
        for machine in started:
            machine.run(case.setup)
        yield started


@contextmanager
def under_traffic(fleet: list[Machine], case: Case, restarts: int) -> Iterator[None]:
    """Send traffic to every machine, and check that at most ``restarts`` of them drop any.

    How many requests a restart drops depends on the machine's speed, so it's only printed.
    """
    results = []
    with ExitStack() as stack:
        for machine in fleet:
            with machine.network():
                results.append(stack.enter_context(case.clients()))
        yield
    for requests, long_lived in results:
        print(f"requests: {requests}\n  long-lived connection: {long_lived}")  # noqa: T201 - shown by pytest -s
    disrupted = [clients for clients in results if any(traffic.failures for traffic in clients)]
    assert len(disrupted) <= restarts


@pytest.mark.parametrize("title", list(CASES))
def test_recipe_passes_good_changes_and_stops_bad_ones(
    with_acls: AclCluster, fleet: list[Machine], title: str
) -> None:
    """Each application picks up a good value, and the drill passes.

    A typo and the drill's value each stop at one instance and can then be fixed.
    """
    case = CASES[title]
    store, start, drill = recipe_scripts(title)
    prefix = re.findall(r"--prefix (\S+)", drill)[0]
    write = f"kvorum apply --prefix {prefix} {case.change} --yes"
    roll_out = f"{write} --steps 1"

    def is_healthy() -> bool:
        listed = with_acls.call("GET", f"clients?prefix={prefix}").json()["Clients"]
        return [(row["State"], row["Healthy"]) for row in listed] == [("current", True)] * 3

    def apply(command: str, code: int = 0, value: str = "") -> str:
        wait_until(is_healthy, "all instances are healthy")
        return fleet[0].run(command, code, VALUE=value)

    def passes(value: str, command: str = f"{roll_out} --bake 3s") -> None:
        apply(command, value=value)
        wait_until(
            lambda: all(value in machine.run(case.ask, None) for machine in fleet),
            f"each program shows {value}",
        )

    fleet[0].run(store)
    token = with_acls.new_token(f'key_prefix "{prefix}" {{ policy = "read" }}' + MAY_REPORT)
    for machine in fleet:
        machine.run(start, KVORUM_HTTP_TOKEN=token)
    passes("7340", write)  # afterwards, a restart by the recipe can't count as a crash any more
    with under_traffic(fleet, case, restarts=1 if "--restart" in start else 0):
        passes("7341")
    harmful = drill.replace("kvorum drill", "kvorum apply --steps 1")
    for bad, repair in (roll_out, "7342"), (harmful, "7343"):
        assert re.search("other 2 .*never received the change", apply(bad, WITHDRAWN, case.typo))
        passes(repair)
    assert "unhealthy" in apply(drill)
