# The daily commands; `make help` lists them. Plain POSIX make: anything longer is a script.
# Scripts are started with `bash`, because a checkout may have lost its execute bits.
# The test programs have their own list: .venv/bin/python -m tests.tools --help

VENV = .venv
BIN = $(VENV)/bin
STAMP = $(VENV)/.installed
RUN_STAMP = $(VENV)/.installed-to-run
DOCS_STAMP = $(VENV)/.installed-for-docs
PROJECTS = client/pyproject.toml raft/pyproject.toml service/pyproject.toml
NODES = 3
PORT = 8501
DATA = .kvorum
BENCH = compare
MINUTES = 3
SEED = $$$$
TOOLS = $(BIN)/python -m tests.tools

.POSIX:
.SUFFIXES:
.PHONY: help setup consul demo run test test-all verify up upgrade down logs chaos outages bench build lock docs clean clean-data

help: ## list every target
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-11s %s\n", $$1, $$2 }' Makefile

setup: $(STAMP) ## make the virtual environment in .venv with the locked packages (done by others when needed)

$(STAMP): requirements/dev.lock requirements/build.lock $(PROJECTS)
	@bash tests/tools/setup-venv.sh $(VENV)
	@touch $(STAMP) $(RUN_STAMP)

# `make demo`, `make run`, `make chaos` and `make outages` need none of the tools of the tests, which are most of the download.
$(RUN_STAMP): requirements/run.lock requirements/build.lock $(PROJECTS)
	@bash tests/tools/setup-venv.sh $(VENV) requirements/run.lock
	@touch $(RUN_STAMP)

$(DOCS_STAMP): $(STAMP) requirements/docs.lock
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-deps --only-binary :all: --require-hashes --requirement requirements/docs.lock
	@touch $(DOCS_STAMP)

consul: ## a real Consul in .consul, for the tests that compare with one (from Debian's mirror; nothing is installed)
	@bash tests/tools/get-consul.sh .consul

demo: $(RUN_STAMP) ## a temporary cluster and ten shops, with a good and a bad rollout (PORT); Ctrl-C removes them
	@$(BIN)/python -u examples/demo.py --port $(PORT)

run: $(RUN_STAMP) ## a three-node cluster of real processes on 127.0.0.1:8501-8503 (NODES, PORT, DATA); Ctrl-C stops it
	@$(BIN)/kvorum dev --nodes $(NODES) --data-dir $(DATA) --port $(PORT)

test: $(STAMP) ## the unit tests and a few real clusters, in a few minutes
	@$(TOOLS) test

test-all: $(STAMP) ## `make test`, and then all other tests in their full form; about half an hour
	@$(TOOLS) test --all

verify: $(STAMP) ## linters, types, import direction, shell scripts, workflows, JavaScript
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	shellcheck .ci/run .ci/audit .ci/in-debian .ci/publish docker/*.sh examples/*.sh tests/*/*.sh
	actionlint
	bash tests/tools/check-javascript.sh

up: ## three nodes in containers on 127.0.0.1:8501-8503, ready when it returns
	@bash docker/up.sh

upgrade: ## rebuild the image, and replace the containers of `make up` one by one; the cluster stays available
	@bash docker/up.sh --replace

down: ## stop and remove the containers; their data stay
	@bash docker/compose.sh --profile cache --profile five down --remove-orphans

logs: ## follow the logs of the containers
	@bash docker/compose.sh --profile cache --profile five logs --follow --tail=100

chaos: $(RUN_STAMP) ## faults in containers of its own, and a report on what survived (MINUTES, SEED, NODES); needs Docker
	@bash docker/base-image.sh python redis >/dev/null
	@$(TOOLS) chaos --minutes $(MINUTES) --nodes $(NODES) --seed $(SEED)

outages: $(RUN_STAMP) ## replay twelve outages without and with protection, and write a report; about six minutes
	@$(BIN)/pip install --quiet --disable-pip-version-check --no-deps --require-hashes --requirement requirements/outages.lock
	@$(TOOLS) outages

bench: $(STAMP) ## compare the speed with Consul and etcd, 15 minutes; BENCH=--help lists the other benchmarks
	@$(BIN)/python -m benchmarks $(BENCH)

build: $(STAMP) ## all files of a release in dist/: wheels, image, chart, guides and checksums; needs Docker and Helm
	@bash docker/build.sh $(VENV)

lock: $(STAMP) ## refresh the lock files (needs uv, which it installs into .venv)
	@bash tests/tools/lock.sh $(VENV)

docs: $(DOCS_STAMP) ## the generated pages, and the documentation site in build/site; fails on a broken link
	@$(TOOLS) reference-pages
	@$(TOOLS) compatibility-page
	@rm -rf build/site
	@$(BIN)/python -m sphinx --quiet --fail-on-warning --fresh-env --conf-dir docs/site --doctree-dir build/doctrees . build/site
	@echo "Open build/site/index.html in a browser."

clean: ## remove what was built and cached; data and .venv stay
	@rm -rf build dist client/build raft/build service/build client/*.egg-info raft/*.egg-info service/*.egg-info .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
	@find client raft service tests -name __pycache__ -type d -prune -exec rm -rf {} +
	@docker volume rm kvorum-test-environment >/dev/null 2>&1 || true

clean-data: ## remove the DATA of `make run` and of the containers: every key is gone
	@bash docker/compose.sh --profile cache --profile five down --volumes --remove-orphans
	@rm -rf $(DATA)
