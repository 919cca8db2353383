# The targets that are too slow for make test. The Makefile includes this file.
# tests/support/release_check/catalog.py selects the targets of make release-check.

SEEDS ?= 40
FIRST_SEED ?= 0
JOBS ?= 2
SCENARIO ?=
SECONDS ?= 15
SEED ?= 1
FROM ?=
EXAMPLES ?= 100
ITEMS ?= 500
REPEAT ?= 20
LOAD ?= 2
AXE := 4.14.2
# Tests that need neither torch nor a cluster of processes.
IN_PROCESS := tests/statemachine tests/executors --ignore=tests/executors/workloads \
	$(addprefix tests/ringrift_cluster/,api cli client replication relay raft config security monitoring) \
	$(addprefix tests/ringrift_cluster/extensions/,learner searches ssh_client ssh_hosts ssh_fleet/commands) \
	tests/ringrift_cluster/extensions/autoscaler/test_terminate_command.py
# Tests that run each program of the learner, the int8 conversion and the export.
LEARNER_TESTS := $(addprefix tests/executors/workloads/,test_openspiel.py test_selfplay.py test_training.py \
	test_evaluation.py test_export.py test_cma_es.py nn/test_second_architecture.py records)
# The tests of the agent, and the other tests that run a live agent.
AGENT_TESTS = tests/executors/agent \
	$(sort $(shell grep -rlE --exclude-dir=agent --include='test_*.py' 'run_agent_node|AgentNode|run_ssh_gateway' tests))
# Runs a module with the isolation that pytest gives to tests.
ISOLATED := $(BIN)/python -m tests.support.isolation
WORKERS = $(if $(filter-out 1,$(JOBS)),-n $(JOBS) --dist loadfile)
LONG_PYTEST := $(BIN)/python -m pytest -q --durations 20 --durations-min 5
# Runs the tests marked long(TARGET), which make test leaves out. In a target that also runs a program, ARGS is for
# that program, and the tests are left out.
LONG_TESTS = $(LONG_PYTEST) $(WORKERS) --long $@ $(ARGS)

##@ Simulations in virtual time

simulate-raft: $(STAMP) ## simulate consensus and replication under faults, and without each pysyncobj workaround (SEEDS=1000 FIRST_SEED=0 JOBS=2)
	$(BIN)/python -m tests.simulation.raft --seeds $(SEEDS) --first-seed $(FIRST_SEED) --jobs $(JOBS) $(ARGS)
	$(if $(ARGS),,$(BIN)/python -m tests.simulation.raft --proof)
	$(if $(ARGS),,$(LONG_TESTS))

simulate-cluster: $(STAMP) ## simulate all features together under faults (SEEDS=100 FIRST_SEED=0 JOBS=2 ARGS="--hours 12")
	$(BIN)/python -m tests.simulation.cluster --seeds $(SEEDS) --first-seed $(FIRST_SEED) --jobs $(JOBS) $(ARGS)
	$(if $(ARGS),,$(LONG_TESTS))

simulate-reverts: $(STAMP) ## check that the scenarios of simulate-cluster detect each reverted fix; takes 10 minutes
	$(LONG_TESTS)

simulate-coverage: $(STAMP) ## check that the seeds of simulate-cluster still reach every feature and fault; takes 10 minutes
	$(LONG_TESTS)

simulate-scheduling: $(STAMP) ## simulate 12 hours on 34 mixed GPUs, then check throughput and shares without faults (ARGS="--hours 24 --fleet FILE --seed 2", or "--days 60")
	@$(BIN)/python -m tests.simulation.scheduling $(ARGS)
	$(if $(ARGS),,$(LONG_TESTS))

simulate-generations: $(STAMP) ## simulate 2,000 generations, then a collapse and a decline; takes over an hour (SEED=1 ARGS="--workloads project ungated")
	$(BIN)/python -m tests.simulation.generations --seeds $(SEED) $(ARGS)

simulate-ratings: $(STAMP) ## compare the ratings of up to 1,000 generations with known strengths; takes 10 minutes (ARGS="--seeds 20" prints a table)
	$(if $(ARGS),$(BIN)/python -m tests.simulation.ratings $(ARGS),$(LONG_TESTS))

simulate-sprt: $(STAMP) ## simulate the error rates and cluster use of sequential tests, and search estimates; takes 10 minutes
	$(BIN)/python -m pytest -q -s --long simulate-sprt tests/statemachine/evaluation tests/ringrift_cluster/controllers \
		tests/ringrift_cluster/extensions/searches tests/simulation/generations

##@ Real processes under faults

test-chaos: $(STAMP) ## run jobs, training, gangs, voter changes and transfers through kills, full disks, slow links and NAT (SEED=1 ITEMS=500)
	$(ISOLATED) tests.system.chaos --seed $(SEED) --jobs $(ITEMS) $(ARGS)
	$(if $(ARGS),,$(ISOLATED) tests.system.chaos.training --seed $(SEED))
	$(if $(ARGS),,$(LONG_TESTS))

test-nemesis: $(STAMP) ## inject kills, partitions and full disks into real processes; needs root (SCENARIO="kill-leader" SECONDS=15 SEED=1)
	$(ISOLATED) tests.system.nemesis $(SCENARIO) --seconds $(SECONDS) --seed $(SEED) $(ARGS)

test-recovery: $(STAMP) ## measure the recovery from lost, frozen and cut-off machines with the default timeouts; needs root (ARGS="leader-frozen")
	$(ISOLATED) tests.system.recovery $(ARGS)

test-real-fleet: $(STAMP) ## train on 50 workers behind NAT for 25 minutes, and show where their time goes; needs root (SCENARIO=short ARGS="--minutes 5")
	$(ISOLATED) tests.system.real_fleet $(SCENARIO) --seed $(SEED) $(ARGS)

test-unattended: $(STAMP) ## upgrade 30 autoscaled workers behind NAT, and train for an hour while machines fail; needs root (SEED=1 ARGS="--minutes 20 --workers 6")
	$(ISOLATED) tests.system.unattended --seed $(SEED) $(ARGS)

test-power-cuts: $(STAMP) ## lose the page cache of a loop device after builds, installations and saves; needs root
	$(LONG_PYTEST) --long test-power-cuts tests/system/power_cuts $(ARGS)

# Each busy loop ends with the shell of the recipe.
test-races: $(STAMP) ## repeat the agent tests beside busy processes, and stop at the first failure (REPEAT=20 LOAD=2)
	@for process in $$(seq $(LOAD)); do while kill -0 $$$$ 2>/dev/null; do :; done & done; \
		for round in $$(seq $(REPEAT)); do \
			echo "== round $$round of $(REPEAT)"; \
			$(BIN)/python -m pytest -q $(WORKERS) $(AGENT_TESTS) $(ARGS) || exit; \
		done

test-fleet-lifecycle: $(STAMP) ## start, restore, renew, replace and uninstall the nodes of a cluster over SSH
	$(LONG_TESTS)

test-upgrade: $(STAMP) ## upgrade clusters of the previous and of an older release over SSH, and go back; needs Python 3.11 (FROM=81eda71 PYTHON311=/usr/bin/python3.11)
	RINGRIFT_TEST_PYTHON311=$(PYTHON311) RINGRIFT_TEST_UPGRADE_FROM=$(FROM) $(LONG_TESTS)

##@ Longer versions of the test suite

test-slow: $(STAMP) ## run the slow cases of ordinary tests: pip, SSH variants, transfer timeouts and more seeds
	$(LONG_TESTS)

test-benchmarks: $(STAMP) ## run each benchmark program briefly; needs etcd
	$(LONG_TESTS)

test-fuzz: $(STAMP) ## send malformed requests and run the exhaustive property tests (EXAMPLES=100)
	RINGRIFT_FUZZ_EXAMPLES=$(EXAMPLES) $(LONG_TESTS)

test-gpu: $(STAMP) ## run training, nodes and planted faults on simulated GPUs; uses no real GPU
	$(LONG_TESTS)

test-gpu-variants: $(STAMP) ## run doctor --test-gpus on every simulated card and fault, and train on more kinds of GPU nodes
	$(LONG_TESTS)

test-learning: $(STAMP) ## test heuristic tuning end to end, and the remaining engine modes of the self-play templates
	$(LONG_TESTS)

test-dashboard: $(STAMP) $(VENV)/axe/package/axe.min.js ## test the dashboard's views in Chromium and check them with axe-core; needs npm
	$(LONG_TESTS)

$(VENV)/axe/package/axe.min.js:
	mkdir -p $(VENV)/axe
	cd $(VENV)/axe && tar -xzf "$$(npm pack --silent axe-core@$(AXE))" package/axe.min.js

test-tutorials: $(STAMP) ## follow the tutorials and the README as written, in namespaces; needs root (ARGS="-s -k fleet" shows one)
	$(LONG_PYTEST) --long test-tutorials tests/docs/tutorials $(ARGS)

##@ Outside software

test-ringrift: $(STAMP) ## run the shipped templates against a RingRift checkout (CHECKOUT=DIRECTORY SCRIPTS_PYTHON=INTERPRETER)
	$(ISOLATED) tests.external.ringrift $(CHECKOUT) $(SCRIPTS_PYTHON) $(ARGS)

# KataGo's shuffler needs an older NumPy, so its scripts get an environment that shares all other packages with ours.
.cache/katago/ready: | $(STAMP)
	micromamba create --yes --quiet --prefix $(abspath $(@D))/engine --override-channels --channel conda-forge 'katago=1.16.4=cpu*'
	$(BIN)/python -m venv --clear $(@D)/venv
	$(@D)/venv/bin/python -m pip install --quiet 'numpy<2.3'
	$(BIN)/python -c 'import pathlib, torch; print(pathlib.Path(torch.__file__).parents[1])' \
		> "$$($(@D)/venv/bin/python -c 'import site; print(site.getsitepackages()[0])')/shared.pth"
	@touch $@

test-katago: .cache/katago/ready ## train KataGo on 7x7 until a promotion; needs micromamba (CHECKOUT=DIRECTORY of KataGo v1.16.4)
	PATH="$(abspath $(<D))/engine/bin:$$PATH" $(ISOLATED) tests.external.katago $(CHECKOUT) $(<D)/venv/bin/python

test-openspiel: $(STAMP) ## try twelve OpenSpiel games, then learn five; needs Debian's gnugo and grhino, and takes up to an hour (ARGS="othello --minutes 5" learns one)
	$(if $(ARGS),,$(LONG_TESTS))
	$(ISOLATED) tests.bench.openspiel $(ARGS)
	$(if $(ARGS),,$(ISOLATED) tests.bench.network_growth)

test-engines: $(STAMP) ## play against GTP and UCI engines; needs Debian's gnubg, gnugo, grhino and stockfish, and downloads python-chess
	$(LONG_TESTS)

test-fastchess: $(STAMP) ## test the example for UCI engines with a build of fastchess (FASTCHESS=PROGRAM)
	$(LONG_TESTS)

test-trainers: $(STAMP) ## compare the recorded losses with those of real trainers, and run the recipes for Weights & Biases
	$(PIP) -c constraints.txt 'accelerate>=1.16,<2' 'lightning>=2.6,<3' 'transformers>=5.27,<6' 'wandb>=0.32,<1'
	$(BIN)/python -m pytest -q --long test-trainers tests/external/trainers

test-torch-versions: $(STAMP) ## check that models and checkpoints load across the versions of torch that nodes get; downloads 10 GB
	$(BIN)/python -m pytest -q --long test-torch-versions tests/external/test_torch_versions.py

test-slurm: $(STAMP) ## run pilots on real Slurm daemons in namespaces; needs root, slurm-wlm and munge; takes 12 minutes
	tests/external/slurm/isolate.sh $(BIN)/python -m pytest -q --long test-slurm tests/external/slurm $(ARGS)

test-machine: $(STAMP) ## test the systemd units and Docker on an emulated machine, with reboots, power cuts and OOM kills; needs root and QEMU (ARGS="-s -k test_voter")
	$(LONG_PYTEST) --long test-machine tests/external/machine $(ARGS)

# The next two targets share their images and programs. docs/internals/testing.md lists the packages that they need.
RUNTIMES := .venv-runtimes
ISOLATE := tests/external/containers/isolate.sh
BUILD_IMAGE := $(ISOLATE) --host-network $(RUNTIMES) tests/external/containers/build_images.sh

test-containers: $(STAMP) $(RUNTIMES)/programs/bin/docker ## follow the Docker page with Docker Compose and podman; needs root (ARGS="-s" shows the commands)
	$(BUILD_IMAGE)
	$(ISOLATE) $(RUNTIMES) $(BIN)/python -m pytest -q --long test-containers tests/external/containers $(ARGS)

test-kubernetes: $(STAMP) $(RUNTIMES)/programs/bin/docker ## follow the Kubernetes page with a real kubelet; needs root
	$(BUILD_IMAGE)
	$(ISOLATE) $(RUNTIMES) $(BIN)/python -m pytest -q --long test-kubernetes tests/external/containers $(ARGS)

$(RUNTIMES)/programs/bin/docker:
	micromamba create --quiet --yes --prefix $(CURDIR)/$(RUNTIMES)/programs --override-channels --channel conda-forge \
		docker-cli docker-compose etcd kubernetes-client=1.34 kubernetes-node=1.34 kubernetes-server=1.34

test-openapi-client: $(STAMP) .venv-openapi/bin/openapi-python-client ## generate a client with openapi-python-client and use it against a node
	$(LONG_TESTS)

.venv-openapi/bin/openapi-python-client:
	$(BIN)/python -m venv .venv-openapi
	.venv-openapi/bin/python -m pip install --quiet --disable-pip-version-check 'openapi-python-client>=0.29,<1'

##@ Platforms and dependency versions

test-python-versions: $(STAMP) ## run a node and jobs on the oldest and newest supported Python; downloads with micromamba
	$(ISOLATED) tests.external.interpreters $(ARGS)

test-old-python: $(STAMP) ## test an installation and an upgrade on a machine that has only Python 3.10; downloads (PYTHON310=/usr/bin/python3.10)
	RINGRIFT_TEST_PYTHON310=$(or $(PYTHON310),python3.10) $(BIN)/python -m pytest -q --long test-old-python tests/external/test_old_python.py

# The Linux build of torch, which the export needs, does not load on the simulated platform.
test-macos: $(STAMP) ## run the CLI tests without Linux-only system calls
	PYTHONPATH=$(CURDIR)/tests/support/macos $(BIN)/python -m pytest -q tests/ringrift_cluster/cli tests/ringrift_cluster/projects \
		$(addprefix tests/ringrift_cluster/extensions/,learner ssh_fleet/commands searches/test_commands.py) \
		tests/ringrift_cluster/extensions/autoscaler/test_terminate_command.py \
		--ignore tests/ringrift_cluster/extensions/learner/test_export_model.py

# The test setting `anyio_mode` needs anyio 4.11.
test-lowest-versions: $(STAMP) ## test the in-process code and the learner with the lowest allowed dependency versions, in .venv-lowest; downloads torch
	$(BIN)/uv venv --quiet --clear --python $(BIN)/python .venv-lowest
	$(BIN)/uv pip install --quiet --python .venv-lowest/bin/python --resolution lowest-direct -e '.[dev,openspiel]' 'anyio>=4.11'
	.venv-lowest/bin/python -m pytest -n 4 --dist loadfile -q $(IN_PROCESS)
	.venv-lowest/bin/python -m pytest -n 2 --dist loadfile -q $(LEARNER_TESTS)

update-constraints: ## update constraints.txt to the newest allowed versions; run make test afterwards
	@$(REQUIRE_PYTHON)
	rm -rf .venv-newest
	$(PYTHON) -m venv .venv-newest
	grep '^torch==' constraints.txt > .venv-newest/torch.txt
	.venv-newest/bin/python -m pip install --quiet -c .venv-newest/torch.txt -e '.[bench,demo,dev,openspiel]'
	.venv-newest/bin/python -m pip freeze --exclude-editable | sed -E 's/\+[a-z0-9.]+$$//' > .venv-newest/versions.txt
	{ sed -n '/^#/p' constraints.txt; cat .venv-newest/versions.txt; } > .venv-newest/constraints.txt
	mv .venv-newest/constraints.txt constraints.txt
	rm -rf .venv-newest
