# SPDX-License-Identifier: BSD-3-Clause
# One target for each thing that a person does. `make` alone lists them.

VENV := .venv
BIN := $(VENV)/bin
# The candidates for the interpreter of .venv. The first that is new enough is used.
PYTHON ?= python3 python3.15 $(BIN)/python
DESCRIBE_PYTHON := -c 'import sys; assert sys.version_info >= (3, 15); print("%d.%d" % sys.version_info[:2], sys._base_executable)'
FOUND_PYTHON := $(shell for python in $(PYTHON); do $$python -E $(DESCRIBE_PYTHON) 2>/dev/null && break; done)
PYTHON_VERSION := $(firstword $(FOUND_PYTHON))
BUILD := build
# Two compilers at once need about 1 GiB.
JOBS ?= $(shell nproc)
# CI treats the package's compiler warnings as errors. A user's compiler may be newer than any that we know.
WERROR ?= $(if $(CI),true,false)
# Options of single targets, e.g. make test PYTEST_ARGS="-k wal", make crash ROUNDS=200.
PYTEST_ARGS ?=
BENCH_ARGS ?=
# VM=no leaves out the packages of the tests in a virtual machine, which are then skipped.
VM ?= yes
# Each campaign's default run takes at most 20 minutes on two cores.
crash: ROUNDS ?= 200
power: ROUNDS ?= 16
# The seed of make test-seeds; by default a new one.
ifndef SEED
SEED := $(shell date +%s)
endif
FUZZ_SECONDS ?= 60
# Options of the chaos campaign, e.g. make chaos CHAOS_ARGS="--seed 7 --rounds 100"
CHAOS_ARGS ?=
# Options of the operations campaign, e.g. make operations OPERATIONS_ARGS="--seed 7 --rounds 50"
OPERATIONS_ARGS ?=
# Options of the model test of exports, e.g. make exports EXPORTS_ARGS="--seed 1 --seeds 30"
EXPORTS_ARGS ?=
# Kernels of the machines that boot, Debian 12's and 13's, and the boots' options, e.g. make boot BOOT_ARGS="--boots 5"
KERNELS ?= 6.1 6.12
BOOT_ARGS ?=
# Options of the simulator, e.g. make sim SIM_ARGS="--seed 229 --seeds 1 --trace"
SIM_ARGS ?= --seeds 10000
# The base of make image, e.g. BASE=docker.io/library/debian:12-slim. By default it is made with mmdebstrap.
BASE ?=
# Seeds of whole stores on simulated disks, which make sim runs too.
STORE_SEEDS ?= 1000

KUBERNETES := $(abspath $(BUILD))/kubernetes/bin
KUBERNETES_NEEDS := $(if $(shell command -v kubelet),,$(KUBERNETES)/kubelet)
VM_NEEDS := $(VENV)/.deps-vm $(if $(shell command -v micromamba),$(KUBERNETES_NEEDS))

export PATH := $(abspath $(BIN)):$(PATH):$(KUBERNETES)
export MESON_NUM_PROCESSES := $(JOBS)

# The directories are included, because deleting a file changes them.
SOURCES := $(shell find csrc docs gateway packaging/copygate packaging/monitoring systemd udev \
	-name __pycache__ -prune -o -print 2>/dev/null) \
	meson.build meson_options.txt pyproject.toml packaging/copygate.toml packaging/call_stubs.py
# -g1 gives backtraces their line numbers. For variables too: meson configure build/plain -Dc_args=-g
C_ONLY := -Dwerror=true -Dpython=false -Dtests=true -Dc_args=-g1
# build/c has ASan and UBSan, and any report ends the test. Their checks make gcc's flow analysis give
# false warnings, so only the builds without them have those warnings.
FLOW_WARNINGS := array-bounds format-overflow format-truncation maybe-uninitialized nonnull restrict \
	stringop-overflow stringop-overread stringop-truncation
C_SANITIZED := -Dwerror=true -Dpython=false -Dtests=true -Db_sanitize=address,undefined -Db_lundef=false \
	-Doptimization=1 '-Dc_args=-g1 -fno-sanitize-recover=all $(FLOW_WARNINGS:%=-Wno-%)'

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: help deps venv build demo demo-debian test test-integration test-all test-failed test-seeds test-c \
	test-python test-arm64 test-asan test-tsan lint lint-test-calls \
	format surface reference man fio-engine deb image lock test-packages test-systemd \
	test-kubernetes test-ceph test-rdma bench bench-mds bench-scale \
	sim fuzz crash chaos operations exports fs-faults power boot check-tgt-abi install-plugin clean

help: ## List the targets
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sort | \
		awk -F ':.*## ' '{printf "  make %-16s %s\n", $$1, $$2}'

deps: ## Install the Debian packages needed to build and run
	@packaging/install-deps.sh build run

define NO_PYTHON
Copygate needs Python 3.15 or later, but `$(firstword $(PYTHON)) --version` says: $(shell $(firstword $(PYTHON)) --version 2>&1)
Install it with one of these commands:
    micromamba create --prefix /opt/python3.15 --channel conda-forge python=3.15
    uv python install 3.15
If it is not in PATH, name it: make PYTHON=/opt/python3.15/bin/python3
The packages of `make deb` carry their own Python
endef

# Everything in .venv depends on this, so nothing is installed without a suitable Python.
INTERPRETER := $(VENV)/.python-$(PYTHON_VERSION)
$(INTERPRETER):
	$(if $(FOUND_PYTHON),,$(error $(NO_PYTHON)))
	@if ! $(BIN)/python -E $(DESCRIBE_PYTHON) 2>/dev/null | grep -q '^$(PYTHON_VERSION) '; then \
		echo "Creating $(VENV) with Python $(PYTHON_VERSION)"; \
		rm -rf $(BUILD)/package $(BUILD)/asan $(BUILD)/tsan; \
		"$(wordlist 2,99,$(FOUND_PYTHON))" -m venv --clear $(VENV); \
	fi
	@touch $@

# A group's packages are checked only when the script has changed. Without root, make continues
# with what is installed, and checks again the next time.
$(VENV)/.deps-%: packaging/install-deps.sh $(INTERPRETER)
	@if packaging/install-deps.sh $*; then touch $@; else test $$? = 3; fi

# The Python packages to build and run, plus the extras of pyproject.toml in $(1). pip would compile
# their bytecode on one core.
define pip_install
@$(BIN)/python packaging/requirements.py $(1) > $@.txt
$(PIP_INSTALL) --no-compile -r $@.txt
@$(BIN)/python -m compileall -qq -j $(JOBS) $(VENV)/lib || true
@touch $@
endef
PIP_INSTALL := flock $(VENV) $(BIN)/python -m pip install --quiet --disable-pip-version-check

$(VENV)/.ready: pyproject.toml packaging/requirements.py $(INTERPRETER) | $(VENV)/.deps-build
	$(call pip_install)

$(VENV)/.extra-%: $(VENV)/.ready
	$(call pip_install,$*)

venv: $(addprefix $(VENV)/.extra-,web test integration lint) ## Create .venv with all dependencies from PyPI

# --no-build-isolation keeps the build folder, so only what changed is compiled again. The stamp has
# the time of the start, so the next build includes what is edited meanwhile.
$(VENV)/.built: $(SOURCES) $(VENV)/.ready
	@touch $@.started
	$(PIP_INSTALL) --no-build-isolation --no-deps \
		--force-reinstall --config-settings=build-dir=$(BUILD)/package \
		--config-settings=setup-args=-Dwerror=$(WERROR) \
		--config-settings=compile-args=-j$(JOBS) .
	@mv $@.started $@

# Debian's binding of libnbd works only in the system's Python.
$(VENV)/.libnbd: packaging/build-libnbd-python.sh $(INTERPRETER) | $(VENV)/.deps-build $(VENV)/.deps-test
	packaging/build-libnbd-python.sh $(BIN)/python
	@touch $@

BUILD_NEEDS := $(VENV)/.built $(VENV)/.deps-run $(VENV)/.extra-web
UNIT_NEEDS := $(BUILD_NEEDS) $(VENV)/.deps-test $(VENV)/.extra-test $(VENV)/.libnbd
TEST_NEEDS := $(UNIT_NEEDS) $(VENV)/.extra-integration

build: $(BUILD_NEEDS) ## Build and install copygate into .venv, with all that its features need

demo: $(VENV)/.built $(VENV)/.deps-demo ## Run a demo: cluster, volume, NBD export, ext4 image, fio
	@$(BIN)/python -m gateway.cli.demo

demo-debian: ## Run the demo on the other Debian release, or RELEASE=bookworm or trixie; needs root and mmdebstrap
	@packaging/in-debian.sh $(RELEASE) make demo

$(BUILD)/c/build.ninja: $(VENV)/.ready $(VENV)/.deps-test
	meson setup $(BUILD)/c $(C_SANITIZED)

# For long simulations and benchmarks. Only what they need is compiled.
$(BUILD)/plain/build.ninja: $(VENV)/.ready $(VENV)/.deps-test
	meson setup $(BUILD)/plain $(C_ONLY)

# The tiers are in tests/tiers.toml. The order of Python's sets is an input of the property tests.
# Without cached bytecode, every worker rewrites the assertions of all test files again.
RUN_TESTS := PYTHONHASHSEED=0 PYTHONDONTWRITEBYTECODE= \
	$(BIN)/python tests/run_tests.py --c $(BUILD)/c --plain $(BUILD)/plain --reports $(BUILD)/reports
QUICK_NEEDS := $(UNIT_NEEDS) $(BUILD)/c/build.ninja
INTEGRATION_NEEDS := $(QUICK_NEEDS) $(TEST_NEEDS) $(VENV)/.deps-integration $(BUILD)/plain/build.ninja
# A build beside running tests would make them miss deadlines.
BUILD_RELEASES := PYTHONPATH=tests $(BIN)/python -P -m compat.releases

test: $(QUICK_NEEDS) ## Unit and property tests, and end-to-end tests of the main features
	@$(RUN_TESTS) --tier quick -- $(PYTEST_ARGS)

test-integration: $(INTEGRATION_NEEDS) fio-engine ## Real clusters, etcd, external clients, short crash and chaos runs
	@$(BUILD_RELEASES) --latest
	@$(RUN_TESTS) --tier integration -- $(PYTEST_ARGS)

test-all: $(INTEGRATION_NEEDS) fio-engine $(if $(filter no,$(VM)),,$(VM_NEEDS)) $(VENV)/.deps-packages ## Both, plus slow tests, virtual machines and the other Debian release
	@$(BUILD_RELEASES)
	@$(RUN_TESTS) --tier quick --tier integration --tier slow -- $(PYTEST_ARGS)

test-failed: $(QUICK_NEEDS) $(BUILD)/plain/build.ninja ## Only the tests that failed in the last run
	@$(RUN_TESTS) --failed -- $(PYTEST_ARGS)

# With loadfile, one worker runs all tests of a file, so the seed alone determines their order.
test-seeds: $(TEST_NEEDS) ## New examples for the property tests and a new order for the quick tests, or those of SEED
	@echo "To repeat this run: make test-seeds SEED=$(SEED)"
	PYTHONHASHSEED=$(SEED) $(BIN)/pytest -m "hypothesis or quick" -n$(JOBS) --dist=loadfile \
		--randomly-seed=$(SEED) --hypothesis-profile=explore --hypothesis-seed=$(SEED) $(PYTEST_ARGS)

surface: $(UNIT_NEEDS) ## Add new commands, keys, functions and metrics to the listing of the public surface
	PYTHONPATH=tests $(BIN)/python -P -m compat.surface

reference: $(BUILD_NEEDS) ## Generate docs/reference from the help texts
	$(BIN)/python packaging/reference.py markdown docs/reference

man: $(BUILD_NEEDS) ## Generate the man pages in build/man
	rm -rf $(BUILD)/man
	$(BIN)/python packaging/reference.py man $(BUILD)/man

LIBRARY = $(shell $(BIN)/python -c 'import sysconfig; print(sysconfig.get_path("platlib"))')/gateway
fio-engine: $(VENV)/.built ## Build build/fio/fio-copygate.so for the installed fio, or for FIO_SOURCE=DIRECTORY
	@CFLAGS="$(CFLAGS) $(if $(filter true,$(WERROR)),-Werror)" packaging/build-fio-engine.sh $(BUILD)/fio \
		-L$(LIBRARY) -lcopygate -Wl,-rpath,$(LIBRARY)

deb: ## Build Debian packages for the running release in dist/
	@packaging/install-deps.sh build deb
	packaging/build-deb.sh dist

PACKAGE := $(or $(wildcard dist/copygate_*.deb),dist/copygate.deb)
$(PACKAGE): $(SOURCES) $(shell find packaging -type f ! -name '*.pyc') CHANGELOG.md README.md
	$(MAKE) deb

image: $(PACKAGE) ## Build a container image from the packages, and save it in dist/; needs root
	@packaging/install-deps.sh image
	packaging/build-image.sh dist $(BASE)

lock: ## Update the Python and the dependencies that the packages contain
	packaging/lock.sh $(BUILD)/lock

test-packages: $(TEST_NEEDS) $(VENV)/.deps-packages ## Install, upgrade and purge the packages on Debian 12 and 13, and run the image
	$(BIN)/pytest tests/packages $(PYTEST_ARGS)

test-systemd: $(TEST_NEEDS) $(VENV)/.deps-integration $(PACKAGE) ## Take clusters through their life on machines with systemd; needs root
	TEST_DEBS=dist $(BIN)/pytest tests/systemd $(PYTEST_ARGS)

# Debian has no kubelet. Without one in PATH, micromamba installs conda-forge's.
$(KUBERNETES)/kubelet:
	@command -v micromamba >/dev/null || { echo "Install micromamba, or put Kubernetes and Helm into PATH." >&2; exit 1; }
	micromamba create --yes --quiet --prefix $(dir $(KUBERNETES)) --override-channels --channel conda-forge \
		$(foreach part,node server client,kubernetes-$(part)=1.34) kubernetes-helm

test-kubernetes: $(TEST_NEEDS) $(addprefix $(VENV)/.deps-,integration vm) $(KUBERNETES_NEEDS) ## Run the image and the chart under a kubelet in a virtual machine
	$(BIN)/pytest tests/kubernetes $(PYTEST_ARGS)

test-ceph: $(TEST_NEEDS) $(VENV)/.deps-integration ## Serve linked volumes from a real Ceph cluster
	$(BIN)/pytest tests/ceph $(PYTEST_ARGS)

test-rdma: $(QUICK_NEEDS) $(TEST_NEEDS) $(VENV)/.deps-vm ## Run RDMA on Soft-RoCE in a virtual machine
	$(BIN)/python tests/rdma/guest.py $(PYTEST_ARGS)

test-c: $(BUILD)/c/build.ninja ## The C tests of all tiers, under ASan and UBSan
	meson test -C $(BUILD)/c --print-errorlogs --timeout-multiplier 5
	meson test -C $(BUILD)/c --print-errorlogs --timeout-multiplier 5 --setup least --suite limits

test-python: $(TEST_NEEDS) fio-engine $(VENV)/.deps-integration ## The Python tests of all tiers
	PYTHONHASHSEED=0 $(BIN)/pytest $(PYTEST_ARGS)

test-arm64: $(VENV)/.ready $(VENV)/.deps-arm64 ## Cross-compile the C code for arm64, and run its quick tests under qemu-user
	packaging/test-arm64.sh $(BUILD)/arm64 $(C_ONLY)

# The package too is built with the sanitizers, and installed below the build folder: the whole store
# then runs under them, Python's part as it is.
SANITIZED := -Dtests=true -Dwerror=true -Db_lundef=false

$(BUILD)/asan/build.ninja: $(VENV)/.ready $(VENV)/.deps-test
	meson setup $(BUILD)/asan $(SANITIZED) -Db_sanitize=address,undefined --prefix=$(abspath $(BUILD))/asan/root

# gcc's TSan knows no fences, and warns of each. Ours order what other processes read.
$(BUILD)/tsan/build.ninja: $(VENV)/.ready $(VENV)/.deps-test
	meson setup $(BUILD)/tsan $(SANITIZED) -Db_sanitize=thread -Dc_args=-Wno-tsan \
		--prefix=$(abspath $(BUILD))/tsan/root

test-asan: $(TEST_NEEDS) $(BUILD)/asan/build.ninja ## C tests and NBD IO under ASan and UBSan
	meson test -C $(BUILD)/asan --print-errorlogs --timeout-multiplier 5
	packaging/sanitized-io.sh address $(BUILD)/asan $(BIN)

test-tsan: $(TEST_NEEDS) $(BUILD)/tsan/build.ninja ## The C tests that have threads, and NBD IO, under TSan
	meson compile -C $(BUILD)/tsan
	setarch -R meson test -C $(BUILD)/tsan --print-errorlogs --timeout-multiplier 10 \
		$$($(BIN)/python tests/threaded_c_tests.py $(BUILD)/tsan)
	packaging/sanitized-io.sh thread $(BUILD)/tsan $(BIN)

C_FILES = $(shell git ls-files -co --exclude-standard 'csrc/*.[ch]' 'tests/*.[ch]')

lint: $(BUILD_NEEDS) $(VENV)/.extra-lint $(BUILD)/c/build.ninja ## ruff, clang-format, mypy on gateway, the layer check, compiler warnings
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	cd $(VENV) && $(abspath $(BIN))/mypy --config-file $(CURDIR)/pyproject.toml -p gateway
	$(BIN)/clang-format --dry-run -Werror $(C_FILES)
	$(BIN)/lint-imports --no-cache
	$(BIN)/python packaging/check_rooms.py
	$(BIN)/python packaging/check_imports.py
	meson compile -C $(BUILD)/c
	for script in packaging/*.sh packaging/debian/*.pre* packaging/debian/*.post* .ci/run; \
		do bash -n $$script || exit; done

lint-test-calls: $(TEST_NEEDS) $(VENV)/.extra-lint ## Check with mypy that tests and benchmarks call functions correctly
	cd $(VENV) && $(abspath $(BIN))/mypy --config-file $(CURDIR)/tests/mypy.ini \
		$(addprefix $(CURDIR)/,tests bench packaging)

format: $(VENV)/.extra-lint ## Format Python and C
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .
	$(BIN)/clang-format -i $(C_FILES)

bench: $(TEST_NEEDS) fio-engine $(VENV)/.deps-bench $(BUILD)/plain/build.ninja ## Run the benchmarks and compare with this machine's limits
	$(BIN)/python bench/run.py $(BENCH_ARGS)

bench-mds: $(TEST_NEEDS) $(VENV)/.deps-integration ## Benchmark the metadata server of a large cluster and its failover
	$(BIN)/python bench/metadata.py
	$(BIN)/python bench/failover.py

bench-scale: $(TEST_NEEDS) $(VENV)/.deps-integration ## Time commands on volumes with thousands of segments, and measure the memory
	$(BIN)/python bench/scale.py $(BENCH_ARGS)

$(BUILD)/fuzz/build.ninja: $(VENV)/.ready $(VENV)/.deps-fuzz
	CC=clang meson setup $(BUILD)/fuzz -Dfuzz=true -Dpython=false -Dtests=true

fuzz: $(BUILD)/fuzz/build.ninja ## Fuzz the parsers for FUZZ_SECONDS (60) each
	meson compile -C $(BUILD)/fuzz
	packaging/fuzz.sh $(BUILD)/fuzz $(FUZZ_SECONDS)

# The parts of make sim, longest first. They run side by side, and each prints its output when it ends.
SIMULATE := $(BUILD)/plain/tests/sim/simulate
STORE_TEST := $(BUILD)/plain/tests/c/chunkserver/test_store
CATCH_UP_TEST := $(BUILD)/plain/tests/c/chunkserver/test_catch_up
SIM_PARTS := trio catch-up versions log-defects wild-log log log-pair trio-defects repack-defects power defects wild salvage no-space \
	core pair grants catch-up-defects versions-defects
sim-core: RUN = $(SIMULATE) $(SIM_ARGS)
sim-wild: RUN = $(SIMULATE) --wild-clocks $(SIM_ARGS)
sim-log: RUN = $(SIMULATE) --log $(SIM_ARGS)
sim-wild-log: RUN = $(SIMULATE) --log --wild-clocks $(SIM_ARGS)
sim-pair: RUN = $(SIMULATE) --pair $(SIM_ARGS)
sim-log-pair: RUN = $(SIMULATE) --log --pair $(SIM_ARGS)
sim-grants: RUN = $(BUILD)/plain/tests/sim/grant_model
sim-defects: RUN = $(SIMULATE) --defects --seeds 20000
sim-log-defects: RUN = $(SIMULATE) --log --defects --seeds 20000
sim-power sim-salvage sim-trio: RUN = $(STORE_TEST)_$* 1 $(STORE_SEEDS)
sim-no-space: RUN = $(STORE_TEST)_no_space 1 3
sim-trio-defects: RUN = $(STORE_TEST)_trio --defects
sim-repack-defects: RUN = $(STORE_TEST)_repack --defects
sim-catch-up: RUN = $(CATCH_UP_TEST) 1 $$(($(STORE_SEEDS) / 4))
sim-catch-up-defects: RUN = $(CATCH_UP_TEST) --defects
sim-versions: RUN = $(CATCH_UP_TEST)_versions 1 $$(($(STORE_SEEDS) / 4))
sim-versions-defects: RUN = $(CATCH_UP_TEST)_versions --defects
.PHONY: $(SIM_PARTS:%=sim-%)
$(SIM_PARTS:%=sim-%): sim-%:
	GLIBC_TUNABLES=glibc.malloc.hugetlb=1 $(RUN)

sim: $(BUILD)/plain/build.ninja ## Simulate Raft clusters, SIM_ARGS (--seeds 10000), and stores; check that injected defects are found
	meson compile -C $(BUILD)/plain tests/sim/simulate grant_model test_store_trio test_store_power test_store_no_space \
		test_store_repack test_store_salvage test_catch_up test_catch_up_versions
	@$(MAKE) --no-print-directory --jobs=$(JOBS) --output-sync $(SIM_PARTS:%=sim-%)

crash: $(TEST_NEEDS) ## kill -9 at random moments under load, ROUNDS (200) times
	$(BIN)/python tests/cluster/crash_campaign.py --rounds $(ROUNDS)

chaos: $(TEST_NEEDS) $(VENV)/.deps-integration ## Hosts, networks, disks and processes fail under load, CHAOS_ARGS (--rounds 4)
	$(BIN)/python tests/chaos/campaign.py --snapshots $(CHAOS_ARGS)
	$(BIN)/python tests/chaos/campaign.py --snapshots --zones $(CHAOS_ARGS)
	$(BIN)/python tests/chaos/campaign.py --snapshots --secured $(CHAOS_ARGS)
	$(BIN)/python tests/chaos/campaign.py --snapshots --secured --shape 2x3 $(CHAOS_ARGS)

operations: $(INTEGRATION_NEEDS) ## Administrators run overlapping operations while daemons are killed, OPERATIONS_ARGS
	PYTHONPATH=tests $(BIN)/python -P -m chaos.operations.campaign $(OPERATIONS_ARGS)

exports: $(INTEGRATION_NEEDS) ## Random changes of iSCSI exports and faults, compared with a model, EXPORTS_ARGS
	PYTHONPATH=tests $(BIN)/python -P -m chaos.exports.campaign $(EXPORTS_ARGS)

fs-faults: $(TEST_NEEDS) ## File system histories on an S3 that misbehaves, with a new seed or SEED
	@echo "To repeat this run: make fs-faults SEED=$(SEED)"
	COPYGATE_FS_SEED=$(SEED) $(BIN)/pytest -n2 --dist=worksteal tests/cluster/test_fs_history_s3_long.py $(PYTEST_ARGS)

power: $(TEST_NEEDS) $(VENV)/.deps-vm ## Power loss of a virtual machine under load, ROUNDS (16) times
	$(BIN)/python tests/vm/power_loss.py --rounds $(ROUNDS)

boot: $(TEST_NEEDS) $(VENV)/.deps-vm ## Attach volumes in virtual machines with KERNELS, and boot with a volume in fstab
	@set -e; for version in $(KERNELS); do \
		kernel=$$(packaging/get-kernel.sh $$version $(BUILD)/kernel); \
		$(BIN)/python tests/vm/attached_boot.py --kernel $$kernel $(BOOT_ARGS); \
		$(BIN)/python tests/vm/attached_boot.py --kernel $$kernel --store-inside $(BOOT_ARGS); \
		$(BIN)/python tests/vm/attached_boot.py --kernel $$kernel --store-inside --by-hand $(BOOT_ARGS); \
		[ $$version = 6.1 ] || $(BIN)/python tests/vm/attached_boot.py --kernel $$kernel --by-ublk $(BOOT_ARGS); \
		VM_KERNEL=$$kernel $(BIN)/pytest tests/vm/test_attach.py; \
	done

check-tgt-abi: ## Compare the tgtd module's own header with tgt's source (TGT=DIR, default: Debian's package)
	packaging/check-tgt-abi.sh $(TGT)

install-plugin: $(BUILD_NEEDS) ## Copy the C plugin to nbdkit's plugin directory: nbdkit copygate volume=NAME
	install -m 0644 $$($(BIN)/python -c 'from gateway.nbd.nbdkit import find_plugin; print(find_plugin("c")[0])') \
		$$(nbdkit --dump-config | sed -n 's/^plugindir=//p')/nbdkit-copygate-plugin.so

clean: ## Remove the build output (keeps .venv)
	rm -rf $(BUILD) $(VENV)/.built
	find . -name __pycache__ -not -path './.venv/*' -prune -exec rm -rf {} +
