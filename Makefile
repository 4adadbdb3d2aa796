# Everything that is done here by hand or by CI: `make` lists it. Plain POSIX make; what is longer is a script.

VENV = .venv
BIN = $(VENV)/bin
STAMP = $(VENV)/.installed
RUN_STAMP = $(VENV)/.installed-to-run
PROJECTS = client/pyproject.toml raft/pyproject.toml service/pyproject.toml
NODES = 3
PORT = 8501
DATA = .kvorum
SEEDS = 200
JOBS = 2
STATES = 200000
IMAGES = 1000
KILLS = 20
FAULTS = 36
REQUESTS = 100000
ROUNDS = 20
ROLLS = 10
MOVES = 1
ROLLED_FROM = ad4eb3d
FAILOVERS = 10
MINUTES = 10
INPUTS = 100000
OPERATIONS = 20000
SCHEDULES = 100000
EXPLORED = 10000000
KEYS = 1000000
BENCH = compare
TEST_OPTIONS =
LAST_RELEASE = $$(awk -F '`' '/^Commit `/ { print $$2; exit }' CHANGELOG.md)
UPGRADED_FROM = 83f514ae66236c458c66711ad346e6dc9943f092 $(LAST_RELEASE)

.POSIX:
.SUFFIXES:
.PHONY: help setup consul run test test-quick test-image ui-pictures readme-picture raft-wheel-test sim sim-twice scenarios coverage explore sim-record explore-record crash-images differential mutants mutants-service session-faults watch-faults fuzz-http fuzz-cluster write-faults leader-changes older-copies renewals greedy-client patroni patroni-quick upgrade-test rolling-changes address-changes three-machines healthcheck-cpu verify format up upgrade down logs chaos-quick bench build lock docs clean clean-data

help: ## list every target
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' Makefile

setup: $(STAMP) ## make the virtual environment in .venv with the locked packages (done by others when needed)

$(STAMP): requirements/dev.lock requirements/build.lock $(PROJECTS)
	@tests/tools/setup-venv.sh $(VENV)
	@touch $(STAMP) $(RUN_STAMP)

# `make run` needs none of the tools of the tests, which are most of the download.
$(RUN_STAMP): requirements/run.lock requirements/build.lock $(PROJECTS)
	@tests/tools/setup-venv.sh $(VENV) requirements/run.lock
	@touch $(RUN_STAMP)

consul: ## a real Consul in .consul, for the tests that compare with one (from Debian's mirror; nothing is installed)
	@tests/tools/get-consul.sh .consul

run: $(RUN_STAMP) ## a three-node cluster of real processes on 127.0.0.1:8501-8503 (NODES, PORT, DATA); Ctrl-C stops it
	@$(BIN)/kvorum dev --nodes $(NODES) --data-dir $(DATA) --port $(PORT)

test: $(STAMP) ## every test; those that need a Docker engine run where one is found (TEST_OPTIONS)
	@$(BIN)/python -m tests.tools.run_all $(TEST_OPTIONS)

test-quick: $(STAMP) ## a part of the tests, for daily work: less than two minutes
	@$(BIN)/python -m pytest -q --quick -n $(JOBS)

test-image: ## the quick tests, on the Python of the image
	@docker/test-in-image.sh

ui-pictures: $(STAMP) ## screenshots of every page of the web UI in .ui-pictures, and its times in Chromium (KEYS=1000000)
	@$(BIN)/python -m tests.tools.ui.pictures --keys $(KEYS) --out .ui-pictures

readme-picture: $(STAMP) up ## kill the leader's container, and save screenshots of the election in .ui-pictures
	@$(BIN)/python -m tests.tools.containers.election_picture

raft-wheel-test: $(STAMP) ## the quick tests of raft/ against its wheel alone, away from this checkout
	@tests/tools/raft-wheel.sh $(VENV)

sim: $(STAMP) ## simulated schedules on fresh seeds (SEEDS=200)
	@$(BIN)/python -m raft.testing.sim --count $(SEEDS) --jobs $(JOBS)

sim-twice: $(STAMP) ## the same schedules, compiled and interpreted, under different hash seeds, take the same steps (SEEDS=200)
	@$(BIN)/python -m tests.tools.records.compiled compare --count $(SEEDS) --jobs $(JOBS)

scenarios: $(STAMP) ## the catalogue of Raft scenarios: how many there are, have a test, pass
	@$(BIN)/python -m tests.tools.scenarios

coverage: $(STAMP) ## lines and branches of raft/core that its own tests reach: all, or it fails
	@$(BIN)/python -m pytest -q -n $(JOBS) --cov=raft.core --cov-branch --cov-fail-under=100 --cov-report=term-missing tests/raft/core tests/raft/scripts

explore: $(STAMP) ## every order of events of a small cluster, the real core (STATES=200000)
	@$(BIN)/python -m tests.tools.explore.main --states $(STATES) --jobs 2

sim-record: $(STAMP) ## go on with the recorded schedules until there are SCHEDULES of this core
	@$(BIN)/python -m tests.tools.records.compiled record docs/testing/schedules.json --until $(SCHEDULES) --jobs $(JOBS) --require-markers
	@$(BIN)/python -m tests.tools.pages.testing docs/testing.md

explore-record: $(STAMP) ## go on with the recorded exploration until there are EXPLORED states; what it has seen is kept in .explored
	@$(BIN)/python -m tests.tools.explore.main --record docs/testing/states.json --table .explored --until $(EXPLORED) --jobs $(JOBS)
	@$(BIN)/python -m tests.tools.pages.testing docs/testing.md

crash-images: $(STAMP) ## a node killed, torn and without power at every call that writes (IMAGES=1000)
	@$(BIN)/python -m tests.tools.crashes.main --images $(IMAGES)

differential: $(STAMP) ## the same random requests to a real Consul and to kvorum (OPERATIONS=20000; make consul)
	@$(BIN)/python -m tests.tools.differential.main --operations $(OPERATIONS) --jobs $(JOBS)

mutants: $(STAMP) ## planted faults of the Raft core: the simulator must find each
	@$(BIN)/python -m tests.tools.mutants.core --jobs 2 --limit 3000

mutants-service: $(STAMP) ## planted faults of the service: a test must notice each
	@$(BIN)/python -m tests.tools.mutants.service --jobs 2
	@$(BIN)/python -m tests.tools.mutants.fixes --jobs 2

session-faults: $(STAMP) ## 200 sessions with locks through kills of the leader, judged by the whole log (KILLS=20)
	@$(BIN)/python -m tests.tools.faults.session_faults --sessions 200 --kills $(KILLS)

watch-faults: $(STAMP) ## 200 watchers through kills of the leader, each answer judged (KILLS=20)
	@$(BIN)/python -m tests.tools.faults.watch_faults --watchers 200 --kills $(KILLS)

fuzz-http: $(STAMP) ## random requests, half of them malformed, to the web server and to gunicorn's beside it (REQUESTS=100000)
	@$(BIN)/python -m tests.tools.fuzz_http --requests $(REQUESTS) --jobs $(JOBS)

fuzz-cluster: $(STAMP) ## random and damaged requests, archives, commands and messages to a cluster: no node stops (INPUTS=100000)
	@$(BIN)/python -m tests.tools.fuzz.main --inputs $(INPUTS)

write-faults: $(STAMP) ## writes of every kind through faults of nine kinds: what was called failed never shows (FAULTS=36)
	@$(BIN)/python -m tests.tools.faults.write_faults --kills $(FAULTS)

leader-changes: $(STAMP) ## sessions over a hundred changes of the leader
	@$(BIN)/python -m tests.tools.faults.session_faults --sessions 100 --kills 20 --transfers 80 --settled-seconds 1

older-copies: $(STAMP) ## a follower and a leader whose disks return to an earlier moment, under load (ROUNDS=20)
	@$(BIN)/python -m tests.tools.faults.older_copies --rounds $(ROUNDS)

renewals: $(STAMP) ## certificates and their authority are replaced under load (MINUTES=10)
	@$(BIN)/python -m tests.tools.faults.renewals --minutes $(MINUTES)

greedy-client: $(STAMP) ## one client opens 18,000 connections: another client sees no error
	@$(BIN)/python -m tests.tools.faults.greedy_client

patroni: $(STAMP) ## Patroni's failovers here and on Consul, then nodes fail behind HAProxy (FAILOVERS=10; make consul)
	@$(BIN)/python -u -m tests.tools.patroni.main --failovers $(FAILOVERS)

patroni-quick: $(STAMP) ## each node is killed behind HAProxy: Patroni's primary stays; then one failover
	@$(BIN)/python -u -m tests.tools.patroni.main --quick

upgrade-test: $(STAMP) ## clusters of 0.1.0 and of the last release (UPGRADED_FROM) are upgraded node by node, under load
	@for commit in $(UPGRADED_FROM); do echo "upgrade from $$commit"; \
	  old=$$(tests/tools/get-release.sh $$commit .released $(VENV)) && $(BIN)/python -m tests.tools.faults.upgrade $$old || exit 1; done

rolling-changes: $(STAMP) ## `make upgrade` from the commit ROLLED_FROM, and with a changed setting, under load: no request fails twice (ROLLS=10)
	@$(BIN)/python -m tests.tools.containers.rolling_changes $(ROLLED_FROM) --rounds $(ROLLS)

address-changes: $(STAMP) ## processes and containers return with new addresses: a leader within 5 s, nothing lost (MOVES=1)
	@$(BIN)/python -m tests.tools.containers.address_changes --rounds $(MOVES)

three-machines: $(STAMP) ## run the commands of docs/three-machines.md and docs/lost-machine.md, with a Compose project for each machine
	@$(BIN)/python -m tests.tools.containers.three_machines

healthcheck-cpu: $(STAMP) ## the share of a core that the health check of a container uses: less than 1 %
	@$(BIN)/python -m tests.tools.containers.healthcheck_cpu

verify: $(STAMP) ## linters, types, import direction, shell scripts: what CI runs
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	shellcheck .ci/run docker/*.sh tests/*/*.sh

format: $(STAMP) ## bring the code into the house format
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix-only .

up: ## three nodes in containers on 127.0.0.1:8501-8503, ready when it returns
	@docker/up.sh

upgrade: ## rebuild the image, and replace the containers of `make up` one by one; the cluster stays available
	@docker/up.sh --replace

down: ## stop and remove the containers; their data stay
	@docker/compose.sh --profile cache down --remove-orphans

logs: ## follow the logs of the containers
	@docker/compose.sh --profile cache logs --follow --tail=100

chaos-quick: $(STAMP) up ## import /etc, stop the leader while a writer runs, stop and start everything: every byte must be there
	@$(BIN)/python -m tests.tools.containers.chaos_quick

bench: $(STAMP) .pysyncobj ## compare the speed with Consul and etcd, 15 minutes; BENCH=--help lists the other benchmarks
	@$(BIN)/python -m benchmarks $(BENCH)

.pysyncobj: requirements/bench.lock
	@$(BIN)/pip install --quiet --no-deps --require-hashes --target .pysyncobj --requirement requirements/bench.lock

build: $(STAMP) ## the wheels of client/, raft/ and service/, in dist/
	@rm -rf dist client/build raft/build service/build
	@$(BIN)/pip wheel --quiet --no-deps --no-build-isolation --wheel-dir dist ./client ./raft ./service
	@ls -l dist

lock: $(STAMP) ## refresh the lock files (needs uv, which it installs into .venv)
	@tests/tools/lock.sh $(VENV)

docs: $(STAMP) ## the reference pages that are generated from the code
	@$(BIN)/python -m service.settings.page > docs/settings.md
	@$(BIN)/python -m service.settings.page --variables > docker/settings.env
	@$(BIN)/python -m service.api.monitoring.metric_names > docs/metrics.md
	@$(BIN)/python -m tests.tools.pages.library
	@$(BIN)/python -m tests.tools.pages.testing docs/testing.md
	@$(BIN)/python -m tests.tools.pages.compatibility

clean: ## remove what was built and cached; data and .venv stay
	@rm -rf dist client/build raft/build service/build client/*.egg-info raft/*.egg-info service/*.egg-info .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
	@find client raft service tests -name __pycache__ -type d -prune -exec rm -rf {} +
	@docker volume rm kvorum-test-environment >/dev/null 2>&1 || true

clean-data: ## remove the DATA of `make run` and of the containers: every key is gone
	@docker/compose.sh --profile cache down --volumes --remove-orphans
	@rm -rf $(DATA)
