# Start with make demo or make test. Every target installs what it needs into .venv, without root.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
DEMO := $(VENV)/.demo
STAMP := $(VENV)/.installed
PIP := $(BIN)/python -m pip install --quiet --disable-pip-version-check
# $(call install,EXTRAS): uv is four times as fast as pip, but ignores a package index that is configured for pip.
comma := ,
install = @! $(BIN)/python -m pip config list | grep -q '\.index-url=' && $(PIP) -c constraints.txt uv 2>/dev/null \
	&& $(BIN)/uv pip install --quiet --python $(BIN)/python -c constraints.txt -e '.[$(1)]' 2>/dev/null \
	|| $(PIP) -c constraints.txt -e '.[$(1)]'
# For x86, PyPI has only the CUDA build of torch, which takes several gigabytes. The PyTorch index has a CPU build.
TORCH := $(shell sed -n 's/^torch==//p' constraints.txt)
TORCH_INDEX ?= https://download.pytorch.org/whl/cpu
# On a machine with NVIDIA GPUs this installs and checks the build that matches the driver; elsewhere it does nothing.
LIBRARIES := $(BIN)/python -m ringrift_cluster.fleet.libraries
# The demo's processes may share only two cores, so each process gets one thread.
export OMP_NUM_THREADS ?= 1
# Without bytecode files, Python recompiles every module each time a node starts.
unexport PYTHONDONTWRITEBYTECODE

SEEDS ?= 40
FIRST_SEED ?= 0
JOBS ?= 2
SCENARIO ?=
SECONDS ?= 15
SEED ?= 1
FROM ?= 8a3e49f
ARGS ?=
ONLY ?=
SKIP ?=
EXAMPLES ?= 100
MERMAID := 12.4.1
AXE := 4.14.1
# Tests that need neither torch nor a cluster of processes.
IN_PROCESS := tests/statemachine tests/executors --ignore=tests/executors/workloads \
	$(addprefix tests/ringrift_cluster/,api cli client replication relay raft config security)
# The areas that most changes touch and that finish in seconds.
QUICK := tests/statemachine tests/docs/snapshots tests/docs/test_architecture.py \
	$(addprefix tests/ringrift_cluster/,api/routes client config scheduler)
# Runs the tests marked long(TARGET), which make test leaves out. With ARGS, the caller wants one particular run.
LONG_TESTS = $(if $(ARGS),,$(BIN)/python -m pytest -q -n $(JOBS) --dist loadfile --long $@)

.PHONY: $(shell sed -n 's/^\([a-z][a-z-]*\):.*/\1/p' $(MAKEFILE_LIST))

help: ## list the targets
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /	/'

$(DEMO): pyproject.toml constraints.txt executors/machine/torch_builds.py
	@echo "== installing into $(VENV) (once; torch is the large part)"
	@test -x $(BIN)/pip || $(PYTHON) -m venv $(VENV)
	@$(LIBRARIES) gpu-torch || echo "== continuing with torch for the CPU"
	@ls -d $(VENV)/lib/*/site-packages/torch-$(TORCH)[+.]* >/dev/null 2>&1 \
		|| $(PIP) --no-deps 'torch==$(TORCH)+cpu' 2>/dev/null \
		|| $(PIP) --no-deps --timeout 10 --retries 1 --index-url $(TORCH_INDEX) torch==$(TORCH) 2>/dev/null \
		|| echo "== no CPU build of torch $(TORCH) at $(TORCH_INDEX); using the PyPI build, which can take several GB (set TORCH_INDEX=URL to use another index)"
	$(call install,demo)
	@$(LIBRARIES) check-torch || echo "== jobs on GPUs will fail until that is fixed; then run make clean demo"
	@touch $@

$(STAMP): $(DEMO)
	@echo "== installing the test dependencies"
	$(call install,demo$(comma)dev$(comma)openspiel)
	@touch $@

demo: $(DEMO) ## start a local cluster that trains models (ARGS="--until-promotions 2 --minutes 20")
	@echo "== ringrift-node demo $(ARGS)"
	@$(BIN)/ringrift-node demo $(ARGS)

test: checks suite ## run the linters, the type checker and the test suite, as CI does

long-checks: $(STAMP) ## run every long check that this machine can run, and print a summary (ONLY="chaos fuzz" SKIP="openspiel")
	@$(BIN)/python -m tests.support.long_checks $(ONLY) $(addprefix --skip ,$(SKIP))

quick: $(STAMP) ## run ruff and the fastest tests
	$(BIN)/ruff check .
	$(BIN)/python -m pytest -n 2 --dist loadfile -q -m 'not many_cases' $(QUICK)

snapshots: $(STAMP) ## regenerate the snapshots of messages and help texts
	$(BIN)/python -m pytest -q tests/docs/snapshots --snapshot-update

reference: $(STAMP) ## regenerate the reference pages of the manual from the code
	$(BIN)/python -m tests.docs.reference

docs: .venv-docs/bin/zensical docs/assets/mermaid.min.js ## build the manual as a website in site/; needs npm for the diagrams
	.venv-docs/bin/zensical build --clean --strict
	@echo "== view it with: $(PYTHON) -m http.server --bind 127.0.0.1 --directory site"

.venv-docs/bin/zensical:
	$(PYTHON) -m venv .venv-docs
	.venv-docs/bin/python -m pip install --quiet --disable-pip-version-check 'zensical>=0.1.6,<0.2'

docs/assets/mermaid.min.js: | .venv-docs/bin/zensical
	@command -v npm >/dev/null || { echo "npm was not found; install Node.js, which make docs needs to download Mermaid"; exit 1; }
	cd .venv-docs && tar -xzf "$$(npm pack --silent mermaid@$(MERMAID))" package/dist/mermaid.min.js
	mv .venv-docs/package/dist/mermaid.min.js $@

checks: $(STAMP)
	@$(MAKE) --no-print-directory --jobs 2 $(if $(filter output-sync,$(.FEATURES)),--output-sync) lint state

suite: $(STAMP)
	@echo "== tests"
	@$(BIN)/python -m pytest -n 4 --dist loadfile --no-loadscope-reorder -q --ignore=tests/statemachine

coverage: $(STAMP) ## measure the branch coverage of the agent and Raft tests
	$(BIN)/coverage run --source=executors/agent,ringrift_cluster/raft -m pytest -q tests/executors tests/ringrift_cluster/raft \
		--ignore=tests/executors/workloads
	$(BIN)/coverage report --fail-under=90

lint: $(STAMP) ## check style, types and import rules
	@echo "== ruff, mypy, import-linter"
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports

state: $(STAMP) ## run the state machine tests and require full branch coverage
	@echo "== tests of the state machine, with their branch coverage"
	$(BIN)/coverage run -m pytest -q -m 'not many_cases' tests/statemachine
	$(BIN)/coverage report --fail-under=100
	$(BIN)/python -m pytest -q -m many_cases tests/statemachine

constraints: ## update constraints.txt to the newest allowed versions; run make test afterwards
	rm -rf .venv-newest
	$(PYTHON) -m venv .venv-newest
	grep '^torch==' constraints.txt > .venv-newest/torch.txt
	.venv-newest/bin/python -m pip install --quiet -c .venv-newest/torch.txt -e '.[bench,demo,dev,openspiel]'
	.venv-newest/bin/python -m pip freeze --exclude-editable | sed -E 's/\+[a-z0-9.]+$$//' > .venv-newest/versions.txt
	{ sed -n '/^#/p' constraints.txt; cat .venv-newest/versions.txt; } > .venv-newest/constraints.txt
	mv .venv-newest/constraints.txt constraints.txt
	rm -rf .venv-newest

lowest: $(STAMP) ## run the in-process tests with the lowest allowed dependency versions, in .venv-lowest
	$(BIN)/uv venv --quiet --clear --python $(BIN)/python .venv-lowest
	$(BIN)/uv pip install --quiet --python .venv-lowest/bin/python --resolution lowest-direct -e '.[dev]' 'open-spiel>=2,<3'
	.venv-lowest/bin/python -m pytest -n 4 --dist loadfile -q $(IN_PROCESS)

fleet: $(STAMP) ## simulate 12 hours of scheduling on 34 mixed GPUs (ARGS="--hours 24 --fleet FILE --seed 2", or "--days 60")
	@$(BIN)/python -m tests.simulation.scheduling $(ARGS)
	$(LONG_TESTS)

scripts: $(STAMP) ## run the shipped templates against a RingRift checkout (CHECKOUT=DIRECTORY SCRIPTS_PYTHON=INTERPRETER)
	$(BIN)/python -m tests.external.ringrift $(CHECKOUT) $(SCRIPTS_PYTHON) $(ARGS)

# KataGo's shuffler needs an older NumPy, so its scripts get an environment that shares all other packages with ours.
.cache/katago/ready: | $(STAMP)
	micromamba create --yes --quiet --prefix $(abspath $(@D))/engine --override-channels --channel conda-forge 'katago=1.16.4=cpu*'
	$(BIN)/python -m venv --clear $(@D)/venv
	$(@D)/venv/bin/python -m pip install --quiet 'numpy<2.3'
	$(BIN)/python -c 'import pathlib, torch; print(pathlib.Path(torch.__file__).parents[1])' \
		> "$$($(@D)/venv/bin/python -c 'import site; print(site.getsitepackages()[0])')/shared.pth"
	@touch $@

katago: .cache/katago/ready ## train KataGo on 7x7 until a promotion; needs micromamba (CHECKOUT=DIRECTORY of KataGo v1.16.4)
	PATH="$(abspath $(<D))/engine/bin:$$PATH" $(BIN)/python -m tests.external.katago $(CHECKOUT) $(<D)/venv/bin/python

simulate: $(STAMP) ## simulate the cluster in virtual time with injected faults (SEEDS=1000 FIRST_SEED=0 JOBS=2)
	$(BIN)/python -m tests.simulation.raft --seeds $(SEEDS) --first-seed $(FIRST_SEED) --jobs $(JOBS) $(ARGS)
	$(LONG_TESTS)

simulate-system: $(STAMP) ## simulate all features together under faults (SEEDS=100 FIRST_SEED=0 JOBS=2 ARGS="--hours 12")
	$(BIN)/python -m tests.simulation.cluster --seeds $(SEEDS) --first-seed $(FIRST_SEED) --jobs $(JOBS) $(ARGS)
	$(LONG_TESTS)

simulate-proof: $(STAMP) ## disable each pysyncobj workaround in turn and print the first seed that fails
	$(BIN)/python -m tests.simulation.raft --proof --seeds $(SEEDS) --first-seed 1

nemesis: $(STAMP) ## inject kills, partitions and full disks into real processes; needs root (SCENARIO="kill-leader" SECONDS=15 SEED=1)
	$(BIN)/python -m tests.system.nemesis $(SCENARIO) --seconds $(SECONDS) --seed $(SEED) $(ARGS)

nat: $(STAMP) ## test followers behind NAT in network namespaces; needs root
	$(BIN)/python -m pytest -q tests/system/cluster/test_nat.py
	$(LONG_TESTS)

chaos: $(STAMP) ## run 500 jobs while killing nodes, disks, shims and jobs, then train with state through faults (SEED=1 ARGS="--jobs 500")
	$(BIN)/python -m tests.system.chaos --seed $(SEED) $(ARGS)
	$(if $(ARGS),,$(BIN)/python -m tests.system.chaos.training --seed $(SEED))
	$(LONG_TESTS)

sprt: $(STAMP) ## simulate the error rates and cluster use of sequential tests, and search estimates; takes 4 minutes
	$(BIN)/python -m pytest -q -s --long sprt tests/statemachine/evaluation tests/ringrift_cluster/controllers

slurm: $(STAMP) ## run pilots on real Slurm daemons in namespaces; needs root, slurm-wlm and munge; takes 5 minutes
	tests/external/slurm/isolate.sh $(BIN)/python -m pytest -q --long slurm tests/external/slurm $(ARGS)

containers: $(STAMP) ## build the image and run the Compose services and Kubernetes pods from it; needs root, buildah, debootstrap and bubblewrap
	tests/external/containers/build_image.sh .venv-containers
	tests/external/containers/isolate.sh .venv-containers $(BIN)/python -m pytest -q --long containers tests/external/containers $(ARGS)

manifests: $(STAMP) .venv-manifests/bin/kubectl ## validate the manifests with kube-apiserver and Docker Compose; downloads with micromamba
	PATH="$(CURDIR)/.venv-manifests/bin:$$PATH" $(BIN)/python -m pytest -q --long manifests tests/external/containers

.venv-manifests/bin/kubectl:
	micromamba create --quiet --yes --prefix $(CURDIR)/.venv-manifests --channel conda-forge \
		docker-compose etcd kubernetes-client kubernetes-server

gang: $(STAMP) ## train with torchrun on two local nodes while killing and freezing a member and killing the leader
	$(BIN)/python -m pytest -q --long gang tests/system/cluster/test_gangs.py tests/executors/workloads/test_distributed.py

uci: $(STAMP) ## test the example for UCI engines; needs Debian's stockfish, and downloads python-chess
	$(BIN)/python -m pytest -q --long uci tests/external/test_uci_example.py

voters: $(STAMP) ## restart, replace and remove real voters and enable TLS under load; takes 3 minutes
	$(BIN)/python -m pytest -q --long voters tests/system/cluster

lifecycle: $(STAMP) ## start, restore, renew, replace and uninstall the nodes of a cluster over SSH
	$(BIN)/python -m pytest -q -s --long lifecycle tests/system/cluster/test_fleet_lifecycle.py

upgrade: $(STAMP) ## upgrade, roll back and upgrade a loaded cluster of an earlier commit; takes 5 minutes (FROM=9335fff)
	@$(PIP) -c constraints.txt 'typer>=0.27,<1' # needed only by the CLI of earlier releases
	$(BIN)/python -m tests.compat.upgrade $(FROM)
	$(LONG_TESTS)

pythons: $(STAMP) ## run a node and jobs on the oldest and newest supported Python; downloads with micromamba
	$(BIN)/python -m tests.external.interpreters $(ARGS)

macos: $(STAMP) ## run the CLI tests without Linux-only system calls
	PYTHONPATH=$(CURDIR)/tests/support/macos $(BIN)/python -m pytest -q tests/ringrift_cluster/cli tests/ringrift_cluster/projects

old-python: $(STAMP) ## test fleet install on a machine that has only Python 3.10; downloads (PYTHON310=/usr/bin/python3.10)
	RINGRIFT_TEST_PYTHON310=$(or $(PYTHON310),python3.10) $(BIN)/python -m pytest -q --long old-python tests/external/test_old_python.py

fuzz: $(STAMP) ## send malformed requests and run the exhaustive property tests (EXAMPLES=100)
	RINGRIFT_FUZZ_EXAMPLES=$(EXAMPLES) RINGRIFT_TEST_FLOOD=10000 $(BIN)/python -m pytest -q tests/system/cluster/test_schema.py \
		tests/ringrift_cluster/raft/test_hostile_peers.py \
		tests/ringrift_cluster/raft/test_crowds_of_connections.py tests/ringrift_cluster/connections/test_limits.py
	$(LONG_TESTS)

dashboard: $(STAMP) $(VENV)/axe/package/axe.min.js ## test the dashboard's views in Chromium and check them with axe-core; needs npm
	$(LONG_TESTS)

$(VENV)/axe/package/axe.min.js:
	mkdir -p $(VENV)/axe
	cd $(VENV)/axe && tar -xzf "$$(npm pack --silent axe-core@$(AXE))" package/axe.min.js

learning: $(STAMP) ## test heuristic tuning end to end, and the remaining engine modes of the self-play templates
	$(LONG_TESTS)

openapi-client: $(STAMP) .venv-openapi/bin/openapi-python-client ## generate a client with openapi-python-client and use it against a node
	$(LONG_TESTS)

.venv-openapi/bin/openapi-python-client:
	$(PYTHON) -m venv .venv-openapi
	.venv-openapi/bin/python -m pip install --quiet --disable-pip-version-check 'openapi-python-client>=0.29,<1'

openspiel: $(STAMP) ## try twelve OpenSpiel games, then learn five; takes up to an hour (ARGS="othello --minutes 5" learns one)
	$(LONG_TESTS)
	$(BIN)/python -m tests.bench.openspiel $(ARGS)

trainers: $(STAMP) ## compare the recorded losses with those of TensorBoard, Lightning and the Hugging Face Trainer
	$(PIP) -c constraints.txt 'accelerate>=1.16,<2' 'lightning>=2.6,<3' 'transformers>=5.27,<6'
	$(BIN)/python -m pytest -q --long trainers tests/external/trainers

bench: $(STAMP) $(VENV)/.bench ## benchmark against etcd and PostgreSQL; takes up to 10 minutes (ARGS="etcd propose" selects parts)
	$(BIN)/python -m tests.bench $(ARGS)

bench-tests: $(STAMP) ## test that the benchmark programs run, without measuring anything
	$(LONG_TESTS)

$(VENV)/.bench: pyproject.toml constraints.txt
	-$(PIP) -c constraints.txt -e '.[bench]'
	@touch $@

clean: ## remove the virtual environments, caches and demo data
	rm -rf $(VENV) .venv-* .demo .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache .coverage site \
		.long-checks
