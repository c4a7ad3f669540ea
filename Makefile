# Each target does its own set-up. They need Debian 12, and root for network namespaces. Without root, `make test` skips what needs it.

.PHONY: help demo build static dist test test-full test-all bench fix

# Programs that scripts/setup has put there.
export PATH := $(CURDIR)/target/tools/bin:$(PATH)

# A failed snapshot test writes nothing to the tree.
export INSTA_UPDATE ?= no

# Without a network, rustup cannot install the pinned compiler, even if it has the same one as "stable".
ifneq ($(findstring "$(word 2,$(shell rustup run stable rustc --version 2>/dev/null))",$(file < rust-toolchain.toml)),)
export RUSTUP_TOOLCHAIN ?= stable
endif

NATIVE = $(shell dpkg --print-architecture)
export ARCHITECTURES ?= amd64 arm64
AREAS := lints crates vm $(patsubst crates/pontoon/tests/%/main.rs,%,$(wildcard crates/pontoon/tests/*/main.rs))

help:
	@echo "make demo       shows a swarm of three virtual hosts on this machine"
	@echo "make build      builds the optimised binary, as target/release/pontoon"
	@echo "make static     builds one that runs on any Linux host, and its runc, in target/static/$(NATIVE)"
	@echo "make dist       writes archives, packages and the image to target/dist, for ARCHITECTURES=\"$(ARCHITECTURES)\""
	@echo "make test       runs the lints and the quick tests"
	@echo "make test-full  also runs the other end-to-end tests. FAILED=1 repeats what failed, and AREA=… runs some of:"
	@echo "                $(AREAS)"
	@echo "make test-all   runs the long suites. PARTS=\"vm fuzz\" runs some of them, and PARTS=help lists them"
	@echo "make bench      compares Pontoon with Docker and others. It takes PARTS, too"
	@echo "make fix        formats the code, and applies clippy's suggestions"

demo:
	@scripts/setup demo
	cargo build --locked --profile demo -p pontoon
	scripts/demo/run target/demo/pontoon

build:
	@scripts/setup build
	cargo build --locked --release -p pontoon

static:
	@scripts/setup static
	scripts/build/static $(NATIVE)
	scripts/build/runc $(NATIVE) target/static/$(NATIVE)/pontoon-runc

dist:
	$(if $(filter-out amd64 arm64,$(or $(ARCHITECTURES),none)),$(error set ARCHITECTURES to amd64, arm64 or both))
	@scripts/setup dist
	scripts/build/dist $(ARCHITECTURES)

test:
	@scripts/test/quick

test-full:
	$(if $(filter-out $(AREAS),$(AREA)),$(error set AREA to some of: $(AREAS)))
	@scripts/setup full
	@scripts/test/full $(if $(FAILED),--failed,$(or $(AREA),$(AREAS)))

test-all:
	@scripts/parts scripts/test/all target/test-all $(PARTS)

bench:
	@scripts/parts scripts/bench/all target/bench $(PARTS)

fix:
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all
