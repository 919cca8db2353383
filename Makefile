# Two commands matter to a newcomer: make demo, make test. Everything is installed into .venv, without root.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
DEMO := $(VENV)/.demo
STAMP := $(VENV)/.installed
PIP := $(BIN)/python -m pip install --quiet --disable-pip-version-check
# $(call install,EXTRAS): uv takes a quarter of pip's time. It does not know the index that somebody has set for pip.
comma := ,
install = @! $(BIN)/python -m pip config list | grep -q '\.index-url=' && $(PIP) -c constraints.txt uv 2>/dev/null \
	&& $(BIN)/uv pip install --quiet --python $(BIN)/python -c constraints.txt -e '.[$(1)]' 2>/dev/null \
	|| $(PIP) -c constraints.txt -e '.[$(1)]'
# PyPI has torch for x86 with CUDA alone, several gigabytes. The index of its makers also has it for the CPU.
TORCH := $(shell sed -n 's/^torch==//p' constraints.txt)
TORCH_INDEX ?= https://download.pytorch.org/whl/cpu
# On a machine with NVIDIA GPUs this installs and checks the build that matches the driver; elsewhere it does nothing.
LIBRARIES := $(BIN)/python -m ringrift_cluster.fleet.libraries
# On a small machine the processes of the demo share two cores: one thread each.
export OMP_NUM_THREADS ?= 1
# Else Python compiles the whole product at each start of a node.
unexport PYTHONDONTWRITEBYTECODE

SEEDS ?= 40
FIRST_SEED ?= 0
JOBS ?= 2
SCENARIO ?=
SECONDS ?= 15
SEED ?= 1
FROM ?= 8facab5
ARGS ?=
EXAMPLES ?= 100
# Tests that need neither torch nor a cluster of processes.
IN_PROCESS := tests/statemachine tests/executors --ignore=tests/executors/workloads \
	$(addprefix tests/ringrift_cluster/,api cli client replication relay raft config security)
# The areas that most changes touch and that finish in seconds.
QUICK := tests/statemachine tests/snapshots tests/test_architecture.py \
	$(addprefix tests/ringrift_cluster/,api/routes client config scheduler)
# Runs the tests marked long(TARGET), which make test leaves out. With ARGS, the caller wants one particular run.
LONG_TESTS = $(if $(ARGS),,$(BIN)/python -m pytest -q -n $(JOBS) --dist loadfile --long $@)

.PHONY: demo test quick snapshots checks suite coverage lint state constraints lowest fleet scripts simulate \
	simulate-proof nemesis nat chaos voters upgrade pythons old-python macos fuzz learning bench clean help

help: ## list the targets
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /	/'

$(DEMO): pyproject.toml constraints.txt executors/machine/torch_builds.py
	@echo "== installing into $(VENV) (once; torch is the large part)"
	@test -x $(BIN)/pip || $(PYTHON) -m venv $(VENV)
	@$(LIBRARIES) gpu-torch || echo "== continuing with torch for the CPU"
	@ls -d $(VENV)/lib/*/site-packages/torch-$(TORCH)[+.]* >/dev/null 2>&1 \
		|| $(PIP) --no-deps 'torch==$(TORCH)+cpu' 2>/dev/null \
		|| $(PIP) --no-deps --timeout 10 --retries 1 --index-url $(TORCH_INDEX) torch==$(TORCH) 2>/dev/null \
		|| echo "== no torch $(TORCH) for the CPU at $(TORCH_INDEX): taking PyPI's, which can be several GB (TORCH_INDEX=URL names another index)"
	$(call install,demo)
	@$(LIBRARIES) check-torch || echo "== jobs on GPUs will fail until that is fixed; then run make clean demo"
	@touch $@

$(STAMP): $(DEMO)
	@echo "== installing what the tests need"
	$(call install,demo$(comma)dev)
	@touch $@

demo: $(DEMO) ## start a cluster on this machine and watch it learn (ARGS="--until-promotions 2 --minutes 20")
	@echo "== ringrift-node demo $(ARGS)"
	@$(BIN)/ringrift-node demo $(ARGS)

test: checks suite ## linters, types and the whole test suite, as in CI

quick: $(STAMP) ## ruff and the fastest tests, for everyday use
	$(BIN)/ruff check .
	$(BIN)/python -m pytest -n 2 --dist loadfile -q -m 'not many_cases' $(QUICK)

snapshots: $(STAMP) ## regenerate the snapshots of messages and help texts
	$(BIN)/python -m pytest -q tests/snapshots --snapshot-update

checks: $(STAMP)
	@$(MAKE) --no-print-directory --jobs 2 $(if $(filter output-sync,$(.FEATURES)),--output-sync) lint state

suite: $(STAMP)
	@echo "== tests"
	@$(BIN)/python -m pytest -n 4 --dist loadfile --no-loadscope-reorder -q --ignore=tests/statemachine

coverage: $(STAMP) ## the branches of the agent and of consensus that their own tests reach
	$(BIN)/coverage run --source=executors/agent,ringrift_cluster/raft -m pytest -q tests/executors tests/ringrift_cluster/raft \
		--ignore=tests/executors/workloads
	$(BIN)/coverage report --fail-under=90

lint: $(STAMP) ## style, types and the rules of imports
	@echo "== ruff, mypy, import-linter"
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports

state: $(STAMP) ## the tests of the state machine, which reach every branch of it
	@echo "== tests of the state machine, with their branch coverage"
	$(BIN)/coverage run -m pytest -q -m 'not many_cases' tests/statemachine
	$(BIN)/coverage report --fail-under=100
	$(BIN)/python -m pytest -q -m many_cases tests/statemachine

constraints: ## take the newest versions that pyproject.toml allows and write them into constraints.txt; then run make test
	rm -rf .venv-newest
	$(PYTHON) -m venv .venv-newest
	grep '^torch==' constraints.txt > .venv-newest/torch.txt
	.venv-newest/bin/python -m pip install --quiet -c .venv-newest/torch.txt -e '.[bench,demo,dev]'
	.venv-newest/bin/python -m pip freeze --exclude-editable | sed -E 's/\+[a-z0-9.]+$$//' > .venv-newest/versions.txt
	{ sed -n '/^#/p' constraints.txt; cat .venv-newest/versions.txt; } > .venv-newest/constraints.txt
	mv .venv-newest/constraints.txt constraints.txt
	rm -rf .venv-newest

lowest: $(STAMP) ## the in-process tests with the lowest versions that pyproject.toml allows, in .venv-lowest
	$(BIN)/uv venv --quiet --clear --python $(BIN)/python .venv-lowest
	$(BIN)/uv pip install --quiet --python .venv-lowest/bin/python --resolution lowest-direct -e '.[dev]'
	.venv-lowest/bin/python -m pytest -n 4 --dist loadfile -q $(IN_PROCESS)

fleet: $(STAMP) ## what 34 unlike GPUs do in 12 hours, in seconds of virtual time (ARGS="--hours 24 --fleet FILE --seed 2"; long run: "--days 60")
	@$(BIN)/python -m tests.fleet $(ARGS)
	$(LONG_TESTS)

scripts: $(STAMP) ## the shipped templates against a RingRift checkout: CHECKOUT=/opt/ringrift/ai-service SCRIPTS_PYTHON=its/python
	$(BIN)/python -m tests.checkout $(CHECKOUT) $(SCRIPTS_PYTHON) $(ARGS)

simulate: $(STAMP) ## the whole cluster under virtual time and faults: SEEDS=1000 FIRST_SEED=0 JOBS=2
	$(BIN)/python -m tests.simulation --seeds $(SEEDS) --first-seed $(FIRST_SEED) --jobs $(JOBS) $(ARGS)
	$(LONG_TESTS)

simulate-proof: $(STAMP) ## switch off one correction of pysyncobj after the other: the first seed that misses it
	$(BIN)/python -m tests.simulation --proof --seeds $(SEEDS) --first-seed 1

nemesis: $(STAMP) ## real processes under kills, partitions, full disks (root): SCENARIO="kill-leader" SECONDS=15 SEED=1
	$(BIN)/python -m tests.nemesis $(SCENARIO) --seconds $(SECONDS) --seed $(SEED) $(ARGS)

nat: $(STAMP) ## followers that nobody can dial, in network namespaces (root), under a minute
	$(BIN)/python -m pytest -q tests/cluster/test_nat.py
	$(LONG_TESTS)

chaos: $(STAMP) ## 500 jobs on 4 agents while agents, keepers, programs and voters are killed: SEED=1 ARGS="--jobs 500"
	$(BIN)/python -m tests.chaos --seed $(SEED) $(ARGS)
	$(LONG_TESTS)

voters: $(STAMP) ## voters of real processes restarted, replaced, removed and moved to TLS under load, three minutes
	$(BIN)/python -m pytest -q --long voters tests/cluster

upgrade: $(STAMP) ## a cluster of an earlier commit upgraded, put back and upgraded again while it works, five minutes: FROM=9335fff
	@$(PIP) -c constraints.txt 'typer>=0.27,<1' # which only the commands of earlier releases need
	$(BIN)/python -m tests.upgrade $(FROM)
	$(LONG_TESTS)

pythons: $(STAMP) ## a node and jobs on conda-forge's oldest and newest Python and Debian's (needs micromamba; downloads)
	$(BIN)/python -m tests.interpreters $(ARGS)

macos: $(STAMP) ## the tests of the commands with the Linux-only calls removed
	PYTHONPATH=$(CURDIR)/tests/support/macos $(BIN)/python -m pytest -q tests/ringrift_cluster/cli tests/ringrift_cluster/projects

old-python: $(STAMP) ## fleet install on a machine that has only Python 3.10; downloads: PYTHON310=/usr/bin/python3.10
	RINGRIFT_TEST_PYTHON310=$(or $(PYTHON310),python3.10) $(BIN)/python -m pytest -q --long old-python tests/cluster/test_old_python.py

fuzz: $(STAMP) ## hostile requests and connections, and the exhaustive variants of property tests: EXAMPLES=100
	RINGRIFT_FUZZ_EXAMPLES=$(EXAMPLES) RINGRIFT_TEST_FLOOD=10000 $(BIN)/python -m pytest -q tests/cluster/test_schema.py \
		tests/ringrift_cluster/raft/test_hostile_peers.py \
		tests/ringrift_cluster/raft/test_crowds_of_connections.py tests/ringrift_cluster/connections/test_limits.py
	$(LONG_TESTS)

learning: $(STAMP) ## heuristic tuning from end to end, and the remaining engine modes of the self-play templates
	$(LONG_TESTS)

bench: $(STAMP) $(VENV)/.bench ## ours, etcd and PostgreSQL in one sitting, ten minutes (ARGS="etcd propose" for parts)
	$(BIN)/python -m tests.bench $(ARGS)
	$(LONG_TESTS)

$(VENV)/.bench: pyproject.toml constraints.txt
	-$(PIP) -c constraints.txt -e '.[bench]'
	@touch $@

clean: ## remove what the other targets made
	rm -rf $(VENV) .venv-* .demo .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache .coverage
