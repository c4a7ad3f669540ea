# Two commands do all set-up themselves: `make demo` shows Pontoon at work, `make test` runs the tests.
# Both need Debian 12, and root for network namespaces. Without root, `make test` skips what needs it.

.PHONY: help demo check test test-full test-area test-all long-test dockerd-test mixed-test slow-links-test upgrade-test fixtures dist static deb image arm64-test debian13-test kubernetes-test host-test migrate-test histories compose-histories deploy-histories disk-histories site-events move-bench twin ageing soak vm vm-bench bench scale fuzz fix build

# Programs that scripts/setup has put there.
export PATH := $(CURDIR)/target/tools/bin:$(PATH)

# A failed snapshot test writes nothing to the tree.
export INSTA_UPDATE ?= no

# Without a network, rustup cannot install the pinned compiler, even if it has the same one as "stable".
ifneq ($(findstring "$(word 2,$(shell rustup run stable rustc --version 2>/dev/null))",$(file < rust-toolchain.toml)),)
export RUSTUP_TOOLCHAIN ?= stable
endif

ARCHITECTURE = $(shell dpkg --print-architecture)
STATIC = target/static/$(ARCHITECTURE)/pontoon
LAST_RELEASE := c67d143
AREAS := $(patsubst crates/pontoon/tests/%/main.rs,%,$(wildcard crates/pontoon/tests/*/main.rs))

help:
	@echo "make demo      a lab of three hosts, the walkthrough, a ping across hosts"
	@echo "make static    one program for any Linux host of this architecture, as $(STATIC)"
	@echo "make test      the lints and the quick tests; writes nothing to the tree"
	@echo "make test-full also the other end-to-end tests; FAILED=1 repeats what failed, and AREA=… runs some of:"
	@echo "               lints crates vm $(AREAS)"
	@echo "make upgrade-test  the last release's manual, flags, routes and metrics against this program, the stored data of"
	@echo "               all releases, and upgrades of running clusters; ONLY=… runs the tests whose name contains that"
	@echo "make test-all  the long tests that make test-full leaves out, with one table; PARTS=\"vm fuzz\" runs some of them"
	@echo
	@echo "make build     the optimised program, as target/release/pontoon"
	@echo "make check     formatting, clippy and the tests that need no kernel or server"
	@echo "make test-area AREA=…  one test program in all tiers: kernel, or a folder of crates/pontoon/tests"
	@echo "make long-test the longest end-to-end tests: large swarms with Docker, failures of pontoon node add, the README on fresh servers"
	@echo "make dockerd-test  the end-to-end tests against Docker's own daemon"
	@echo "make mixed-test    the tests of swarms with Docker's nodes, against Debian unstable's dockerd"
	@echo "make slow-links-test  the tests of managers, gossip and updates over links with delay, loss and reordering"
	@echo "make fix       formats and applies what clippy can mend"
	@echo "make dist      a release in target/dist: archives, packages and the image for amd64 and arm64, with checksums"
	@echo "make arm64-test     the arm64 program runs a network and a service in an emulated machine"
	@echo "make debian13-test  a Debian 13 server becomes a node by ssh and is upgraded, in a virtual machine"
	@echo "make deb       Debian packages in target/debian"
	@echo "make image     the OCI image for Kubernetes, as target/image/pontoon.tar"
	@echo "make kubernetes-test  real kubelets run that image; with FLANNELD=<program>, nodes move from flanneld and back"
	@echo "make vm        all tests of what this kernel may lack, in a virtual machine that has it"
	@echo "make host-test a server with systemd, AppArmor and ufw moves from Docker and back, in a virtual machine; both ways to install"
	@echo "make migrate-test  SEEDS=50 random hosts move from Docker and back, with kills and full disks; FIRST=1 is the first seed"
	@echo "make histories SEEDS=20 random histories of commands from the seed FIRST=1 on, with an audit after each step"
	@echo "make compose-histories  the same for Compose on the swarm's endpoint, with absent nodes"
	@echo "make deploy-histories  the same for a database with renames, jobs, rollbacks and nodes that join again"
	@echo "make disk-histories  the same for one host with power cuts, shortages and killed processes"
	@echo "make twin      the same beside dockerd; also records Docker's answers for the tests. PLUGINS=200 compares the calls to plugins"
	@echo "make site-events  the site of docs/site.md meets deploys, power cuts and shortages under steady writes"
	@echo "make ageing    a swarm lives through CYCLES=10000 crashes, jobs and redeploys, and nothing may grow"
	@echo "make soak      random faults under steady traffic, MINUTES=60 in each mode (MODES=\"swarm anywhere mesh external_store flannel beside_docker\"); SEED repeats them"
	@echo "make fuzz      every fuzz target for SECONDS=20; adds what reaches new code to fuzz/corpus"
	@echo "make fixtures  has the last release write the data roots that make test opens"
	@echo "make bench     Pontoon, Docker and podman side by side in one lab, as ratios; services by the thousand; make scale (over two hours)"
	@echo "make vm-bench  services and encrypted networks against the kernel's IPVS, ESP and WireGuard, as ratios (20 minutes)"
	@echo "make scale     a host with 1,000 containers, a swarm with 100,000 endpoints, simulations of 10,000 nodes (three quarters of an hour)"

build:
	@scripts/setup build
	cargo build --locked --release -p pontoon

demo:
	@scripts/setup demo
	cargo build --locked --profile demo -p pontoon
	scripts/demo target/demo/pontoon

# The build runs clippy (scripts/rustc).
check:
	@scripts/setup check
	cargo fmt --all --check
	cargo nextest run --locked --workspace --no-fail-fast --profile check

test:
	@scripts/setup test
	@scripts/test

test-full:
	$(if $(filter-out lints crates vm $(AREAS),$(AREA)),$(error set AREA to some of: lints crates vm $(AREAS)))
	@scripts/setup full
	@scripts/test-full $(if $(FAILED),--failed,$(or $(AREA),lints crates vm $(AREAS)))

test-area:
	$(if $(filter $(AREA),kernel $(AREAS)),,$(error set AREA to one of: kernel $(AREAS)))
	@scripts/setup full
	cargo nextest run --locked --workspace --no-fail-fast $(AREA:%=--test %)

test-all:
	@scripts/test-all $(PARTS)

long-test:
	@scripts/setup full
	cargo nextest run --locked --workspace --no-fail-fast --profile long
	@scripts/test-report target/nextest/long/junit.xml

dockerd-test:
	@scripts/setup full
	PONTOON_E2E_ENGINE=docker cargo nextest run --locked --workspace --no-fail-fast --profile dockerd
	@scripts/test-report target/nextest/dockerd/junit.xml

PONTOON_E2E_DOCKERD ?= $(CURDIR)/target/clients/dockerd/bin
mixed-test:
	@scripts/setup full
	"$(PONTOON_E2E_DOCKERD)/dockerd" --version
	PATH="$(PONTOON_E2E_DOCKERD):$$PATH" cargo nextest run --locked --workspace --no-fail-fast --test mixed_swarm

slow-links-test:
	@scripts/setup full
	PONTOON_E2E_LINKS=slow cargo nextest run --locked --workspace --no-fail-fast --profile slow-links
	@scripts/test-report target/nextest/slow-links/junit.xml

UPGRADE_TESTS := test(/^(docs::last_manual|interface|rolling_upgrade|plugin_upgrade|keeps_docker::upgrade)::|_the_last_release_|^fixtures::.*_opens/)
upgrade-test:
	@scripts/setup full
	scripts/with-release $(LAST_RELEASE) '$(UPGRADE_TESTS) & test(/$(or $(ONLY),.)/)'

fixtures:
	@scripts/setup full
	scripts/with-release $(LAST_RELEASE) 'test(/^fixtures::write_/)'

static:
	@scripts/setup build
	scripts/build-static $(ARCHITECTURE)
	@scripts/setup deb
	scripts/runc $(ARCHITECTURE) $(STATIC)-runc

dist:
	@scripts/setup dist
	scripts/dist

deb: static
	@scripts/setup deb
	rm -rf target/debian
	RUNC=$(STATIC)-runc packaging/build deb $(STATIC) target/debian

image: static
	@scripts/setup image
	scripts/image target/image/pontoon.tar $(ARCHITECTURE)

arm64-test: dist
	@scripts/setup full
	scripts/test-arm64 target/static/arm64/pontoon

debian13-test: static
	@scripts/setup full
	scripts/test-debian13 $(STATIC)

kubernetes-test: image
	@scripts/setup full
	cargo test --locked --workspace --test networks -- --ignored --nocapture --test-threads=1 kubernetes::kubelet kubernetes::mixed

host-test: deb
	@scripts/setup full
	scripts/test-host target/debian
	scripts/test-install target/debian

migrate-test:
	@scripts/setup full
	cargo test --locked --workspace --test host -- --ignored --nocapture migrate_random::many_seeds

histories:
	@scripts/setup test
	cargo test --locked --workspace --test histories -- --ignored --nocapture hunt::

deploy-histories:
	@scripts/setup test
	cargo test --locked --workspace --test histories -- --ignored --nocapture deploys::

disk-histories:
	@scripts/setup full
	cargo test --locked --workspace --test histories -- --ignored --nocapture mishaps::

compose-histories:
	@scripts/setup full
	cargo test --locked --workspace --test histories -- --ignored --nocapture compose::

twin:
	@scripts/setup full
	target/clients/dockerd/bin/dockerd --version
	PATH="$(CURDIR)/target/clients/dockerd/bin:$$PATH" cargo test --locked --workspace --test histories -- --ignored --nocapture --test-threads=1 \
		$(if $(PLUGINS),plugin_twin::,answers:: twin:: --skip plugin_twin::)

site-events:
	@scripts/setup full
	cargo test --locked --workspace --test swarm -- --ignored --nocapture site_events::

move-bench: build
	@scripts/setup full
	PONTOON_E2E_BINARY=$(CURDIR)/target/release/pontoon cargo test --locked --workspace --test swarm -- --ignored --nocapture moves::

ageing:
	@scripts/setup full
	cargo test --locked --workspace --test failures -- --ignored --nocapture ageing::

ALL_MODES := swarm anywhere mesh external_store flannel beside_docker
MODES ?= $(ALL_MODES)
soak:
	$(if $(filter-out $(ALL_MODES),$(or $(MODES),none)),$(error set MODES to some of: $(ALL_MODES)))
	$(MAKE) build
	@scripts/setup full
	@# The probe needs only std. Cargo would build all crates again, with the features of the tests' dependencies.
	rustc --edition 2024 -O crates/pontoon/examples/probe.rs --out-dir target/release/examples
	PONTOON_E2E_BINARY=$(CURDIR)/target/release/pontoon cargo test --locked --workspace --test failures --test host -- --ignored --nocapture --test-threads=1 $(MODES:%=soak::%)

vm: static
	@scripts/setup vm
	scripts/test-vm all

vm-bench:
	@scripts/setup vm
	@scripts/setup bench
	cargo build --locked --release -p pontoon -p bench
	# Those among a hundred services are left out: a task of Docker's takes many seconds to start there.
	PATH="$(CURDIR)/target/clients/peers:$$PATH" COUNT_INSTRUCTIONS=1 CPU=max MEMORY=6G SECONDS_MAX=3600 scripts/vm target/release/bench target/release/pontoon \
		--kernel-peers --only 'address, against IPVS' --only 'mesh, against IPVS' --only flowtable
	# A count of instructions would leave out what a wake-up of the encrypting process costs.
	PATH="$(CURDIR)/target/clients/peers:$$PATH" CPU=max MEMORY=6G SECONDS_MAX=3600 scripts/vm target/release/bench target/release/pontoon \
		--kernel-peers --only "the kernel's"

bench:
	@scripts/setup bench
	scripts/bench target/release/pontoon
	scripts/bench everyday target/release/pontoon
	scripts/bench one-engine target/release/pontoon
	scripts/bench anywhere target/release/pontoon
	scripts/bench beside-docker target/release/pontoon
	cargo bench --quiet -p netstate --bench services
	cargo bench --quiet -p drivers --bench ingress
	cargo test --quiet --release -p swarm --lib -- --ignored --nocapture reconciler::speed::
	cargo test --quiet --release -p engine --test engine -- --ignored --nocapture speed::
	PONTOON_E2E_BINARY=$(CURDIR)/target/release/pontoon cargo test --quiet --workspace --test networks -- --ignored --nocapture kubernetes::speed
	PONTOON_E2E_BINARY=$(CURDIR)/target/release/pontoon cargo test --quiet --workspace --test clients -- --ignored --nocapture live_map_state::speed
	$(MAKE) scale

# Of the simulations.
NODES ?= 10000
scale:
	@scripts/setup bench
	scripts/bench scale dense target/release/pontoon
	scripts/bench scale dense target/release/pontoon --installed
	scripts/bench scale swarm target/release/pontoon
	scripts/bench scale swarm target/release/pontoon --etcd
	scripts/bench scale swarm target/release/pontoon --anywhere --services 100 --nodes 400
	scripts/bench scale simulate --nodes $(NODES)
	NODES=$(NODES) cargo test --quiet --release -p swarm --lib -- --ignored --nocapture leader::scale::

SECONDS ?= 20
fuzz:
	@scripts/setup fuzz
	@scripts/fuzz $(SECONDS) $(TARGETS)

fix:
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all
