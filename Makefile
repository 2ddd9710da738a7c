# `make` prints this help. Everything runs in .venv, which is created on first use.
.DEFAULT_GOAL := help
SHELL := bash
# The first is that of .python-version: every pin has a wheel for it. For 3.15, pip compiles lz4, which only tests use.
PYTHON_VERSIONS := 3.14 3.15
version_of = $(shell $(1) -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2> /dev/null)
is_supported = $(filter $(PYTHON_VERSIONS),$(call version_of,$(1)))
PYTHON ?= $(firstword $(foreach each,$(PYTHON_VERSIONS:%=python%),$(if $(call is_supported,$(each)),$(each))) python3)
WRONG_PYTHON = Aquifer needs Python $(firstword $(PYTHON_VERSIONS)) or $(lastword $(PYTHON_VERSIONS)), but $(PYTHON) \
	$(or $(patsubst %,is %,$(call version_of,$(PYTHON))),does not run); name one with PYTHON=/path/to/python
BIN := .venv/bin
# Tests start hundreds of processes; without cached bytecode each one compiles the source again.
unexport PYTHONDONTWRITEBYTECODE
# The pins of these packages have no wheels for some Macs. There, pip takes the newest release that has one.
UNPINNED_ON_MACOS := argon2-cffi-bindings|cryptography|google-re2
PINS := $(if $(filter Darwin,$(shell uname -s)),--prefer-binary -c .venv/constraints-macos.txt,-c constraints.txt)
RUN := PATH="$(CURDIR)/$(BIN):$$PATH"
MEMBERS := protos libs/core libs/rpc services/storage services/metadata services/manager services/coordinator clients/python clients/broker clients/admin deploy/standalone
SOURCES := .ci libs services clients deploy tests protos/generate.py docs/generate.py docs/generators
TYPED := $(addsuffix /src,$(filter-out protos,$(MEMBERS))) protos/generate.py clients/broker/generate_messages.py deploy/suite_metadata.py deploy/dist.py
DATA ?= data
BROKERS ?=
INPUT ?=
# Set on the command line only: environments often define these names for other purposes.
STATELESS :=
STORE :=
DATABASE :=
PORT_OFFSET :=
COMMIT :=
STATELESS_true := --stateless
STATELESS_false := --no-stateless
TARGETS := requests batches wal manifests
# For two cores: tests spend part of their time waiting for timers.
JOBS ?= 3
# Reproducible, with the long groups before the unit tests. Plain `pytest` shuffles.
FIXED_ORDER := --no-loadscope-reorder --randomly-dont-reorganize --randomly-seed=1
PARALLEL = -n $(JOBS) --dist loadgroup $(FIXED_ORDER) -rfERs
REPORT := --junitxml=build/reports
# pytest exits with 5 if it selects no test, which ARGS may cause in one of two runs.
MAY_BE_EMPTY := $(if $(ARGS),|| test $$? = 5)

help: ## Print this help
	@awk 'BEGIN {FS = ":.*## "} /^##@/ {printf "\n%s\n", substr($$0, 5)} /^[a-z0-9-]+:.*## / {printf "  %-18s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

##@ Set up
setup: .venv/installed ## Create .venv with all packages (editable) and tools
.venv/installed: requirements-dev.txt constraints.txt $(addsuffix /pyproject.toml,$(MEMBERS))
	$(if $(call is_supported,$(PYTHON)),,$(error $(WRONG_PYTHON)))
	@# Without --clear, an environment of another version would keep its interpreter.
	$(PYTHON) -m venv $(if $(filter-out $(call version_of,$(PYTHON)),$(call version_of,$(BIN)/python)),--clear) .venv
	@grep -vE '^($(UNPINNED_ON_MACOS))==' constraints.txt > .venv/constraints-macos.txt
	@# Where lz4 has no wheel, its build needs the isolation that the second command turns off.
	$(BIN)/python -m pip install -q --disable-pip-version-check $(PINS) hatchling editables lz4
	$(BIN)/python -m pip install -q --disable-pip-version-check --no-compile --no-build-isolation $(PINS) -r requirements-dev.txt
	@# Unlike pip, this uses every core. Like pip, it passes over files that are not meant for this Python.
	@$(BIN)/python -W ignore -m compileall -qq -j0 .venv/lib $(MEMBERS) || true
	@touch $@
lock: setup ## Refresh constraints.txt from what is installed
	{ echo '# Every third-party version the project is built and tested with. Refresh with `make lock`.'; \
	  $(BIN)/python -m pip freeze --exclude-editable; } > constraints.txt
	@touch .venv/installed
clean: ## Remove build output and caches
	rm -rf build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -not -path './.venv/*' -prune -exec rm -rf {} +

java: ## Build the plugin for Apache Kafka (needs JDK 25 and Maven 3.10)
	@if command -v mvn > /dev/null && command -v javac > /dev/null; then mvn -q -B -f clients/kafka-plugin/pom.xml package -DskipTests; \
	else echo 'The plugin for Apache Kafka is left out: it needs JDK 25 and Maven 3.10 (mvn)'; fi
dist: setup ## Build the wheel, the plugin and, with helm, the chart into dist/, with checksums (needs JDK 25 and Maven 3.10)
	@rm -rf dist
	@PATH="$(CURDIR)/build/tools/bin:$$PATH" $(BIN)/python deploy/dist.py dist
release: setup ## The same with the chart and the images (also needs helm and docker)
	@rm -rf dist
	@PATH="$(CURDIR)/build/tools/bin:$$PATH" $(BIN)/python deploy/dist.py dist --complete
pin-release: setup ## Let a release write the data set that tests/stored opens from then on (COMMIT=its commit or tag)
	$(if $(COMMIT),,$(error name the release, as in COMMIT=v0.8.0))
	$(RUN) PYTHONPATH=tests $(BIN)/python -m stored.pin "$(COMMIT)" $(ARGS)

##@ Check
fmt: setup ## Format the code
	$(BIN)/ruff format $(SOURCES)
	$(BIN)/ruff check --fix-only -q $(SOURCES)
lint: setup ## ruff and buf
	$(BIN)/ruff format --check -q $(SOURCES)
	$(BIN)/ruff check -q $(SOURCES)
	$(BIN)/buf lint
types: setup ## mypy (strict) on the source
	$(BIN)/mypy $(TYPED)
imports: setup ## Check the import layers
	$(BIN)/lint-imports .importlinter
protos: setup ## Generate Python from the .proto files
	$(RUN) $(BIN)/python protos/generate.py
protos-check: setup ## Fail when the generated Python is out of date
	@$(RUN) $(BIN)/python protos/generate.py --check > /dev/null 2> build-protos.log || { cat build-protos.log; rm -f build-protos.log; exit 1; }
	@rm -f build-protos.log
messages: setup ## Generate the broker's types of Kafka messages from kio's schemas
	$(BIN)/python clients/broker/generate_messages.py
messages-check: setup ## Fail when the types of Kafka messages are out of date
	$(BIN)/python clients/broker/generate_messages.py --check
docs: setup ## Write the generated pages of docs/ (BENCH=build/bench.json takes new figures)
	$(BIN)/python docs/generate.py $(if $(BENCH),--bench "$(BENCH)")
docs-check: setup ## Fail when a generated page is out of date
	$(BIN)/python docs/generate.py --check
check: lint types imports protos-check messages-check docs-check ## All checks

##@ Test
# Unit tests seldom wait, and every further worker would collect all of them again.
test: JOBS = 2
test: setup ## Unit tests, and the main job end to end (ARGS=PATH runs all tests there)
	$(RUN) $(BIN)/pytest $(PARALLEL) $(REPORT)/quick.xml --quick $(ARGS)
test-slow: setup ## The other tests of CI; some need Java, Node.js, MinIO or helm
	$(RUN) $(BIN)/pytest $(PARALLEL) $(REPORT)/slow.xml -m 'slow and not wide' $(ARGS)
test-wide: setup ## The tests that do not fit into CI; run it before a release
	$(RUN) $(BIN)/pytest $(PARALLEL) $(REPORT)/wide.xml -m 'wide and not alone' $(ARGS) $(MAY_BE_EMPTY) || failed=1; \
	$(RUN) $(BIN)/pytest $(PARALLEL) $(REPORT)/wide-alone.xml -n 0 -m alone $(ARGS) $(MAY_BE_EMPTY) || failed=1; \
	test -z "$$failed"
test-unit: setup ## Unit and property tests; a few start PostgreSQL
	$(RUN) $(BIN)/pytest tests/unit tests/property $(ARGS)
test-e2e: setup ## End-to-end tests with real processes and Kafka clients
	$(RUN) $(BIN)/pytest tests/e2e $(ARGS)
test-chaos: setup ## Kills, outages and corruption
	$(RUN) $(BIN)/pytest tests/chaos $(ARGS)
test-hosts: setup ## Cut the network between real processes in namespaces, and print the clients' pauses (needs root on Linux)
	$(RUN) PYTHONPATH=tests $(BIN)/python -m hosts tests/hosts -p no:randomly --timeout 900 -rfEs $(REPORT)/hosts.xml $(ARGS)
test-containers: setup ## Follow the manual with Docker Compose, and on a Kubernetes cluster of one node; run it before a release
	$(RUN) $(BIN)/pytest tests/containers -p no:randomly --timeout 3600 -rfEs --durations 0 --durations-min 10 $(ARGS)
soak: setup ## The simulation's enumeration, long runs under load, and the rolling upgrade
	$(RUN) $(BIN)/pytest tests/soak --timeout 3600 -rfEs $(ARGS)
simulate: setup ## Run the simulation (ARGS='sample', 'enumeration', or what a failure prints)
	$(RUN) PYTHONPATH=tests $(BIN)/python -m simulation --output build/simulation $(or $(ARGS),sample)
fuzz: setup ## Fuzz four parsers with atheris, ten minutes each (TARGETS=wal, ARGS='--seconds 60')
	test -d build/atheris || $(BIN)/python -m pip install -q --disable-pip-version-check --target build/atheris atheris
	for target in $(TARGETS); do PYTHONPATH=tests:build/atheris $(BIN)/python -m fuzz $$target $(ARGS) || exit; done
bench: setup ## Run the benchmarks; print a table and write build/bench.json
	$(RUN_WITH_STORES) PYTHONPATH=tests $(BIN)/python -m bench $(ARGS)

##@ Run
# Also finds the stores that the scripts in .ci install.
RUN_WITH_STORES := PATH="$(CURDIR)/$(BIN):$$PATH:$(CURDIR)/build/tools/bin:$(CURDIR)/build/emulators/bin"
demo: setup ## Tier a Kafka log and read it back (INPUT=FILE for your own lines, STORE=minio|azurite|fake-gcs)
	$(RUN_WITH_STORES) $(BIN)/python -m aquifer_standalone demo $(if $(INPUT),--input "$(INPUT:~/%=$(HOME)/%)") $(if $(STORE),--store $(STORE))
demo-kafka: setup ## The same with a real Apache Kafka broker and the plugin (needs JDK 25 and Maven 3.10)
	$(RUN) $(BIN)/python -m aquifer_standalone demo-kafka
demo-diskless: setup ## Compare tiered, leader-based and coordinated topics in three zones, and replace every broker (INPUT=FILE)
	$(RUN) $(BIN)/python -m aquifer_standalone demo-diskless $(if $(INPUT),--input "$(INPUT:~/%=$(HOME)/%)")
up: setup ## Start a local cluster and its console in the background (DATA=folder, STATELESS=true, BROKERS=3, COORDINATORS=1, PORT_OFFSET=10000, STORE=minio|azurite|fake-gcs|existing, DATABASE=existing)
	$(RUN_WITH_STORES) $(BIN)/aquifer-standalone up --data "$(DATA:~/%=$(HOME)/%)" $(if $(STATELESS),$(or $(STATELESS_$(STATELESS)),$(error STATELESS is true or false))) $(if $(BROKERS),--brokers $(BROKERS)) $(if $(COORDINATORS),--coordinators $(COORDINATORS)) $(if $(PORT_OFFSET),--port-offset $(PORT_OFFSET)) $(if $(STORE),--store $(STORE)) $(if $(DATABASE),--database $(DATABASE))
down: setup ## Stop the local cluster
	$(RUN) $(BIN)/aquifer-standalone down --data "$(DATA:~/%=$(HOME)/%)"
status: setup ## Show the local cluster's processes and addresses
	$(RUN) $(BIN)/aquifer-standalone status --data "$(DATA:~/%=$(HOME)/%)"

.PHONY: help setup lock clean java dist release pin-release fmt lint types imports protos protos-check messages messages-check docs docs-check check test test-slow test-wide test-unit test-e2e test-chaos test-hosts test-containers soak simulate fuzz bench demo demo-kafka demo-diskless up down status
