# Start with make demo or make test. Every target installs what it needs into .venv, without root.
# Simulations, fault injection and tests with outside software are in tests/long_checks.mk.

# onnxruntime, which the built-in learner needs, has no build for a later version.
PYTHON_VERSION := $(shell cat .python-version)
PYTHON ?= python$(PYTHON_VERSION)
HAS_VERSION := -c 'import sys; sys.exit(not sys.version.startswith("$(PYTHON_VERSION)."))' 2>/dev/null
REQUIRE_PYTHON := $(PYTHON) $(HAS_VERSION) || { \
	echo "$(PYTHON) is missing or is not Python $(PYTHON_VERSION); install that version with your package manager or with"; \
	echo "'uv python install $(PYTHON_VERSION)', or name its interpreter with PYTHON=PATH"; exit 1; } >&2
VENV := .venv
BIN := $(VENV)/bin
DEMO := $(VENV)/.demo
STAMP := $(VENV)/.installed
# The tested versions. On a machine with GPUs, gpu-torch enters the version of torch that it has chosen.
PINS := $(VENV)/constraints.txt
PIP := $(BIN)/python -m pip install --quiet --disable-pip-version-check
# $(call install,EXTRAS): uv is four times as fast as pip, but ignores a package index that is configured for pip.
comma := ,
install = @! $(BIN)/python -m pip config list | grep -q '\.index-url=' && $(PIP) -c $(PINS) uv 2>/dev/null \
	&& $(BIN)/uv pip install --quiet --python $(BIN)/python -c $(PINS) -e '.[$(1)]' 2>/dev/null \
	|| $(PIP) -c $(PINS) -e '.[$(1)]'
# For x86, PyPI has only the CUDA build of torch, which takes several gigabytes. The PyTorch index has a CPU build.
TORCH := $(shell sed -n 's/^torch==//p' constraints.txt)
TORCH_INDEX ?= https://download.pytorch.org/whl/cpu
# On a machine with NVIDIA GPUs this installs and checks the build that matches the driver; elsewhere it does nothing.
LIBRARIES := $(BIN)/python -m ringrift_cluster.fleet.libraries
# The demo's processes may share only two cores, so each process gets one thread.
export OMP_NUM_THREADS ?= 1
# Without bytecode files, Python recompiles every module each time a node starts.
unexport PYTHONDONTWRITEBYTECODE

ARGS ?=
# Tests also wait, so two cores need more than two processes. Each process runs a part of the test files.
SHARDS := 1 2 3
SUITE = $(BIN)/python -m pytest -q --durations 10 --durations-min 2 --shard $*/$(words $(SHARDS)) --suite
# The output of each process appears when that process ends.
IN_PARALLEL := --no-print-directory --jobs --keep-going --output-sync
MERMAID := 13.0.0
# The areas that most changes touch and that finish in seconds.
QUICK := tests/statemachine tests/docs/snapshots tests/docs/test_architecture.py \
	$(addprefix tests/ringrift_cluster/,api/routes client config scheduler)

##@ Everyday targets

help: ## list the targets
	@awk -F ':.*## ' '/^##@ /{ printf "\n%s\n", substr($$0, 5) } /^[a-z-]+:.*## /{ printf "  %-25s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: $(DEMO) ## start a local cluster that trains models (ARGS="--until-promotions 2 --minutes 20")
	@echo "== ringrift-node demo $(ARGS)"
	@$(BIN)/ringrift-node demo $(ARGS)

test: $(STAMP) ## run the linters, the type checker and the test suite
	@echo "== running the linters and $(words $(SHARDS)) parts of the tests side by side; this takes about 4 minutes on two cores"
	@$(MAKE) $(IN_PARALLEL) lint $(SHARDS:%=.test-%); status=$$?; \
		echo "== user and system CPU time, of this shell and of the checks"; times; \
		[ $$status = 0 ] || echo "== a check has failed; its output is above"; exit $$status

test-system: $(STAMP) ## run the expensive tests: real processes, SSH servers, a browser, training and simulations
	@$(MAKE) $(IN_PARALLEL) $(SHARDS:%=.system-%)

test-statemachine: $(STAMP) ## check that the tests of the state machine take all its branches
	$(BIN)/coverage run -m pytest -q -m 'not many_cases' tests/statemachine
	$(BIN)/coverage report --fail-under=100

quick: $(STAMP) ## run ruff and the fastest tests
	$(BIN)/ruff check .
	$(BIN)/python -m pytest -n 2 --dist loadfile -q --suite test $(QUICK)

lint: $(STAMP) ## check style, types and import rules
	@echo "== ruff, mypy, import-linter"
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/lint-imports

snapshots: $(STAMP) ## regenerate the snapshots of messages and help texts
	$(BIN)/python -m pytest -q tests/docs/snapshots tests/system/dashboard/test_wording.py --snapshot-update

reference: $(STAMP) ## regenerate the reference pages of the manual, and the client's methods for writes, from the code
	$(BIN)/python -m tests.docs.client_methods
	$(BIN)/python -m tests.docs.reference

pictures: $(STAMP) ## regenerate docs/images from a local cluster, which trains once; needs Chromium (ARGS="--fresh" or "overview")
	$(BIN)/python -m tests.docs.pictures $(ARGS)

docs: .venv-docs/bin/zensical docs/assets/mermaid.min.js ## build the manual as a website in site/; needs npm for the diagrams
	.venv-docs/bin/zensical build --clean --strict
	@echo "== view it with: $(PYTHON) -m http.server --bind 127.0.0.1 --directory site"

release-check: $(STAMP) ## run or resume all checks that a commit must pass before its release; needs root
	@exec $(BIN)/python -m tests.support.release_check

bench: $(STAMP) $(VENV)/.bench ## benchmark against etcd and PostgreSQL; takes up to 10 minutes (ARGS="etcd propose" selects parts)
	$(BIN)/python -m tests.bench $(ARGS)

clean: ## remove the virtual environments, caches and demo data
	rm -rf $(VENV) .venv-* .demo .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache .coverage site \
		.release-check .pictures

.test-%:
	$(SUITE) test

.system-%:
	$(SUITE) test-system

$(DEMO): .python-version pyproject.toml constraints.txt executors/machine/torch_builds.py
	@test ! -e $(VENV)/pyvenv.cfg || $(BIN)/python $(HAS_VERSION) \
		|| { echo "$(VENV) does not have Python $(PYTHON_VERSION); run 'rm -r $(VENV)', and repeat this command" >&2; exit 1; }
	@test -x $(BIN)/pip || { $(REQUIRE_PYTHON); $(PYTHON) -m venv $(VENV); }
	@echo "== installing into $(VENV) (once; torch is the large part)"
	@cp constraints.txt $(PINS)
	@$(LIBRARIES) gpu-torch || echo "== continuing with torch for the CPU"
	@ls -d $(VENV)/lib/*/site-packages/torch-$$(sed -n 's/^torch==//p' $(PINS))[+.]* >/dev/null 2>&1 \
		|| $(PIP) --no-deps 'torch==$(TORCH)+cpu' 2>/dev/null \
		|| $(PIP) --no-deps --timeout 10 --retries 1 --index-url $(TORCH_INDEX) torch==$(TORCH) 2>/dev/null \
		|| echo "== no CPU build of torch $(TORCH) at $(TORCH_INDEX); using the PyPI build, which can take several GB (set TORCH_INDEX=URL to use another index)"
	$(call install,demo)
	@$(LIBRARIES) check-torch || echo "== jobs on GPUs will fail until that is fixed; then run make clean demo"
	@touch $@

$(STAMP): $(DEMO)
	@echo "== installing the test dependencies"
	$(call install,demo$(comma)dev$(comma)openspiel)
	@$(BIN)/python -m executors.workloads._search
	@touch $@

$(VENV)/.bench: $(DEMO)
	-$(PIP) -c $(PINS) -e '.[bench]'
	@touch $@

.venv-docs/bin/zensical:
	@$(REQUIRE_PYTHON)
	$(PYTHON) -m venv .venv-docs
	.venv-docs/bin/python -m pip install --quiet --disable-pip-version-check 'zensical>=0.1.9,<0.2'

docs/assets/mermaid.min.js: | .venv-docs/bin/zensical
	@command -v npm >/dev/null || { echo "npm was not found; install Node.js 26, which make docs needs to download Mermaid"; exit 1; }
	cd .venv-docs && tar -xzf "$$(npm pack --silent mermaid@$(MERMAID))" package/dist/mermaid.min.js
	mv .venv-docs/package/dist/mermaid.min.js $@

include tests/long_checks.mk

.PHONY: $(shell sed -n 's/^\([a-z][a-z-]*\):.*/\1/p' $(MAKEFILE_LIST))
