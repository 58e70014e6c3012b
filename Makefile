# The only door. `make help` lists what is behind it.
#
# Every recipe works on a fresh Linux machine with a Rust toolchain, make and a C compiler; what one
# needs beyond that (docker, perf) it asks for by name.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

# $(call need,PROGRAMS) stops make if any is missing, and names the Debian packages. It expands to nothing.
need = $(call lack,$(strip $(foreach it,$(1),$(if $(shell PATH="$$PATH:/usr/sbin"; command -v $(it)),,$(it)))))
lack = $(if $(1),$(error `make $(MAKECMDGOALS)` needs $(1). Install $(sort $(foreach it,$(1),$(or $(package.$(it)),$(it))))))
package.cargo := rustup
package.cc := gcc
package.chromedriver := chromium-driver
package.docker := docker.io
package.dpkg-shlibdeps := dpkg-dev
package.nft := nftables
package.ip := iproute2
package.nsenter := util-linux
package.promtool := prometheus
package.protoc := protobuf-compiler libprotobuf-dev
package.strip := binutils
package.systemd-analyze := systemd
package.tclsh := tcl
package.unshare := util-linux

CARGO  ?= $(call need,cargo cc)cargo
# Where cargo builds, and where the tools that only developers need are kept.
TARGET := $(or $(CARGO_TARGET_DIR),target)
TOOLS  := $(abspath $(TARGET))/tools
PROGRAM_PACKAGES := -p tercet-server -p tercet-cli -p harness
BENCH  := $(TARGET)/release/tercet-bench
# harness/compare is a separate workspace with its own profile, so it has its own target directory.
COMPARE_TARGET ?= $(TARGET)/compare
COMPARE_CRATE = $(call need,protoc)--manifest-path harness/compare/Cargo.toml --target-dir "$(COMPARE_TARGET)"
# The cluster of docker/, by whichever compose this machine has. The old one reads the seccomp
# profile relative to where it is called, the new one relative to its file: in docker/ both find it.
COMPOSE = $(call need,docker)cd docker && $$(docker compose version >/dev/null 2>&1 && echo docker compose || echo docker-compose) \
	-f compose.yaml

# What a recipe can be told: make bench QUICK=1 KEEP=1, make sim SEED=7, make sims N=500.
QUICK ?=
FULL  ?=
SEED  ?= 1
N     ?= 200
SEEDS ?= 10000
T     ?= 60
SCOPE ?=
STATES ?=
IMAGE ?= tercet:latest
# Of compose: monitoring, full, or both. Of install-test: cargo's profile.
PROFILE ?=
# A directory with tercetd and tercet, which are then not built.
PROGRAMS ?=
PACKED := $(or $(PROGRAMS),$(TARGET)/release)
# An image is made of what `make release` built, and nothing is compiled in Docker.
PREBUILT ?=
TOPICS ?=
# Further flags of `tercet-bench library`, or of the tests of the Redis port.
ARGS ?=
EXAMPLES ?= 100
MESSAGES ?= 10000000
# The last version of feature level 2.
OLDER ?= 78570f8
# Where a measurement goes: under the target directory, or with KEEP=1 to a dated folder that can be committed.
KEEP  ?=
REPORTS := $(if $(KEEP),bench-reports/$(shell date -u +%F)-$(shell git rev-parse --short=7 HEAD),$(TARGET)/bench-reports)

.PHONY: help
help: ## List every recipe
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## (.*)$$/\1\t\2/' \
		| while IFS=$$'\t' read -r name what; do printf '  make %-13s %s\n' "$$name" "$$what"; done

# ---- Run and measure ----

.PHONY: bench
bench: bench-programs ## Measure three local nodes in 2 minutes; fails at a missed service-level target (QUICK=1: under 40 s; FULL=1: every scenario; KEEP=1)
	$(if $(FULL),$(MAKE) cache-traces)
	$(BENCH) suite $(if $(QUICK),--quick) $(if $(FULL),--full) --out "$(REPORTS)"

.PHONY: cache-traces
cache-traces: bench-programs ## Hit rates under six traces, beside LRU and the optimum, with a picture; fails a tenth below LRU
	mkdir -p "$(REPORTS)"
	$(BENCH) traces --picture "$(REPORTS)/cache-traces.svg" | tee "$(REPORTS)/cache-traces.txt"

.PHONY: pair
pair: release ## Compare the server with that of an older version, loaded in turns: ratios (OLDER=commit)
	older="$$(harness/bench/older "$(TARGET)" "$(OLDER)")" && $(BENCH) pair --before "$$older" --after "$(TARGET)/release/tercetd"

.PHONY: pair-io
pair-io: bench-programs ## Compare the epoll backend (after) with io_uring (before), loaded in turns: ratios
	TERCET_IO=uring $(BENCH) pair --before "$(TARGET)/release/tercetd" --after "$(TARGET)/release/tercetd" \
		--after-flag=--io=epoll --scenario cache-put,cache-get --shape 64x1,64x16

.PHONY: pair-library
pair-library: bench-programs ## Compare the Rust library with the load generator, in turns: ratios (ARGS="--rounds 3 --rows get-one")
	$(BENCH) library $(ARGS)

.PHONY: pair-http
pair-http: bench-programs ## Compare HTTP with the load generator, in turns: ratios (needs wrk; ARGS=--soak sustains locks and keyed writes for 10 minutes)
	$(BENCH) http $(ARGS)

.PHONY: pair-tls
pair-tls: bench-programs ## Compare TLS with plain TCP, and a tenant's latency beside a noisy one, in turns: ratios (ARGS="--rows noisy")
	$(BENCH) tls $(ARGS)

.PHONY: pair-redis
pair-redis: $(if $(PROGRAMS),,bench-programs) ## Compare the Redis port with Valkey, in turns: ratios (needs valkey-server and valkey-benchmark; PROGRAMS=DIR; ARGS="--rounds 3 --rows set-1")
	$(call need,python3)
	harness/bench/pair_redis.py --programs "$(PACKED)" --data-dir "$(TARGET)" $(ARGS)

.PHONY: pair-python
pair-python: $(if $(PROGRAMS),,bench-programs) ## Compare the Python package with redis-py and Valkey, in turns: ratios (needs valkey-server; PROGRAMS=DIR; ARGS="--nodes 3")
	$(call need,cargo cc python3)
	client/python/run "$(TARGET)" pair "$(PACKED)" $(ARGS)

.PHONY: compare
compare: $(if $(PROGRAMS),,bench-programs) ## Measure beside etcd, ZooKeeper, Valkey, NATS and RabbitMQ, 6 minutes (PEERS=etcd,nats; ROUNDS=3; SAMPLE=1.5 s; NO_PYTHON=1; KEEP=1; needs protoc)
	$(CARGO) run --release $(COMPARE_CRATE) -- --tercetd "$(PACKED)/tercetd" --data-dir "$(TARGET)" --out "$(REPORTS)" \
		$(addprefix --peers=,$(PEERS)) $(addprefix --rounds=,$(ROUNDS)) $(addprefix --seconds=,$(SAMPLE)) \
		$(addprefix --connections=,$(CONNECTIONS)) $(addprefix --threads=,$(THREADS)) \
		$(if $(NO_PYTHON),,--python "make -s pair-python ARGS=--json")

.PHONY: compare-test
compare-test: ## Run the unit tests of harness/compare, which start no server (needs protoc)
	$(CARGO) test --release $(COMPARE_CRATE)

.PHONY: pair-near
pair-near: bench-programs ## Compare throughput and failover with and without near caches, measured in turns: ratios
	$(BENCH) near

.PHONY: crowds
crowds: release ## Have 10,000 wait for a lock, 1,000 share a line, 90,000 sessions fall silent, ten million locks be held (12 GB of memory)
	$(BENCH) crowds

.PHONY: backlog
backlog: release ## Queue ten million messages of 1 KiB in 1 GiB of memory a node, and drain them (MESSAGES=10000000; KEEP=1; 40 GB of disk)
	$(BENCH) queue-backlog --messages $(MESSAGES) --json "$(REPORTS)/queue-backlog.json"

.PHONY: split
split: release ## Split a shard with 1 GiB of state under writes; fails if it pauses for over twice a failover, or another shard pauses (MIB=1024)
	$(BENCH) split --state $(or $(MIB),1024)

.PHONY: sizing
sizing: $(if $(PROGRAMS),,bench-programs) ## Calibrate the cost model on three local nodes, and predict other loads; fails at an error over 25 % (PROGRAMS=DIR)
	$(call need,python3)
	python3 -B harness/bench/sizing.py --programs "$(PACKED)" --data-dir "$(TARGET)" $(ARGS)

.PHONY: restarts
restarts: release ## Restart three nodes one after the other under load; fails at a gap in writes over 50 ms
	$(BENCH) restarts

.PHONY: watchers
watchers: release ## Measure locks beside 1,000 streams of events and a scrape each second; fails when their p99 rises by 3 %
	$(BENCH) watchers

.PHONY: run
run: release ## Start three local nodes until Ctrl-C
	$(BENCH) nodes

# It builds what `make test` builds, so after that it builds nothing.
.PHONY: demo
demo: ## Walk through failover, a deadlock, dead letters, a near cache and a rolling restart (QUICK=1: unattended)
	$(call need,curl)
	$(CARGO) build --workspace --all-features --bins --examples
	QUICK=$(QUICK) docs/demo.sh "$(TARGET)/debug"

.PHONY: demo-record
demo-record: ## Run the demo, and write docs/demo.svg of it
	$(call need,curl)
	$(CARGO) build --workspace --all-features --bins --examples
	QUICK=1 docs/demo.sh "$(TARGET)/debug" | tee "$(TARGET)/demo.txt"
	harness/docs/record <"$(TARGET)/demo.txt" >docs/demo.svg

.PHONY: cost
cost: ## Count the instructions of each operation in the engine and the library (needs valgrind); fails when one rose by 3 %
	$(call need,valgrind)
	$(CARGO) build --release -p simulator -p client --bin tercet-cost --example library_cost
	harness/bench/cost

.PHONY: cost-scale
cost-scale: ## Compare those instructions at 1,000 and 10 million keys or locks, and at 10 and 10,000 connections (needs valgrind, 4 GB of memory and about 15 minutes)
	$(call need,valgrind)
	$(CARGO) build --release -p simulator --bin tercet-cost
	harness/bench/cost-scale

.PHONY: micro
micro: ## Time hits in a near cache, and the pieces of wire and of the pure core, each alone (QUICK=1: coarser, in a minute)
	$(CARGO) bench -p client --bench near
	$(CARGO) bench -p engine --features simulator --bench wire --bench core \
		-- --noplot $(if $(QUICK),--quick)

.PHONY: flamegraph
flamegraph: ## Draw the CPU time of a leader, a follower and the client (SCENARIO=cache-put VIA=wire DEPTH=16; PROGRAMS=DIR; needs perf)
	harness/bench/flamegraph "$(TARGET)" "$(REPORTS)" $(PROGRAMS)

.PHONY: release
release: ## Build tercetd, tercet and tercet-bench with optimizations
	$(CARGO) build --release $(PROGRAM_PACKAGES) --bins

# It names the same packages as `release`, so that cargo chooses the same features and the two share their output.
.PHONY: bench-programs
bench-programs:
	$(CARGO) build --release $(PROGRAM_PACKAGES) --bin tercetd --bin tercet-bench

# ---- Prove ----

# The tests that run outside programs, and those programs. The full disk also needs root or user namespaces.
EXTERNAL_TESTS := full_disk:: monitoring:: proxies:: raw_client:: readme:: security::external::
EXTERNAL_TOOLS := curl haproxy jq mount nginx nsenter openssl prometheus promtool python3 unshare

.PHONY: test
test: pure ## Run the tests that need only Rust, make and a C compiler, and check that the core builds without std
	$(CARGO) test --workspace --all-features -- $(addprefix --skip ,$(EXTERNAL_TESTS))
	$(CARGO) test -p wire

# These two choose the same packages and features as `make test`, so they use its build.
.PHONY: test-external
test-external: ## Run the other tests, and make compat (needs curl, haproxy, jq, nginx, openssl, prometheus, python3, and root or user namespaces)
	$(call need,$(EXTERNAL_TOOLS))
	$(CARGO) test --workspace --all-features --tests -- $(EXTERNAL_TESTS)
	$(MAKE) compat

.PHONY: test-epoll
test-epoll: ## Run all tests that do I/O, external ones too, with io_uring denied, so that everything falls back to epoll
	$(call need,$(EXTERNAL_TOOLS))
	.ci/without_io_uring.py $(CARGO) test --workspace --all-features --lib -- bench:: data_plane:: io:: net:: storage::
	.ci/without_io_uring.py $(CARGO) test --workspace --all-features --test main

# The first command links `client` without features, which a build of the whole workspace cannot do.
.PHONY: compat
compat: ## Check that the programs and the stored data of each release still work (ONLY=stored, surface, programs or growth)
	$(call need,python3)
	$(CARGO) check -p compat --all-targets
	$(CARGO) build --workspace --all-features --bins --examples
	TERCET_BIN="$(TARGET)/debug" python3 -B -m unittest discover -s harness/compat/tests -p "test_$(or $(ONLY),*).py"

.PHONY: golden
golden: ## Have this build write harness/compat/stored/level-N.tar.xz (PROGRAMS=DIR: the build in DIR does)
	$(call need,python3)
	$(if $(PROGRAMS),,$(CARGO) build --workspace --all-features --bins --examples)
	python3 -B -m harness.compat.tools.stored "$(or $(PROGRAMS),$(TARGET)/debug)"

.PHONY: record-release
record-release: ## Record a release's API, flags, JSON, routes and metrics in harness/compat/releases (RELEASE=commit)
	harness/compat/record-release "$(TARGET)" "$(RELEASE)" $(PROGRAMS)

.PHONY: api-test
api-test: $(TOOLS)/python/bin/st ## Hold three nodes to their OpenAPI document with schemathesis, and kill leaders meanwhile (EXAMPLES=100 an operation; needs python3-venv)
	TERCET_SCHEMATHESIS="$<" TERCET_EXAMPLES="$(EXAMPLES)" \
		$(CARGO) test --workspace --all-features --test main -- --ignored --nocapture http::schema::

$(TOOLS)/python/bin/st:
	$(call need,python3)
	python3 -m venv "$(TOOLS)/python"
	"$(TOOLS)/python/bin/pip" install --quiet 'schemathesis==4.32.5'

REDIS_PROGRAMS = "$(or $(PROGRAMS),$(TARGET)/debug)"

.PHONY: redis-test
redis-test: ## Run the test suites of redis-py and Redis against three nodes (PROGRAMS=DIR; needs tcl, apt, and root or user namespaces)
	$(call need,python3 tclsh ip unshare)
	$(if $(PROGRAMS),,$(CARGO) build --workspace --all-features --bins --examples)
	harness/redis/run "$(TOOLS)" suites $(REDIS_PROGRAMS) $(ARGS)

.PHONY: redis-scope
redis-scope: ## Rewrite the lists of cases that redis-test runs, from what valkey-server on the PATH passes
	$(call need,python3 tclsh ip unshare valkey-server)
	harness/redis/run "$(TOOLS)" scope "$$(command -v valkey-server)"

.PHONY: redis-apps-test
redis-apps-test: ## Test the Redis port with Django, Flask-Caching, limits and redis-py (PROGRAMS=DIR; ARGS="-k split"; needs haproxy)
	$(call need,python3 haproxy)
	$(if $(PROGRAMS),,$(CARGO) build --workspace --all-features --bins --examples)
	harness/redis/run "$(TOOLS)" apps $(REDIS_PROGRAMS) $(ARGS)

.PHONY: python-test
python-test: ## Install the Python wheel in a fresh environment, and test it against real nodes (GIT=1: install the last commit with pip; PROGRAMS=DIR; ARGS="-k child")
	$(call need,cargo cc python3)
	$(if $(PROGRAMS),,$(CARGO) build --workspace --all-features --bins --examples)
	client/python/run "$(TARGET)" $(if $(GIT),git,test) "$(or $(PROGRAMS),$(TARGET)/debug)" $(ARGS)

.PHONY: http-limits
http-limits: ## Open 10,000 connections to a node's HTTP port, and see slow ones end (half a minute)
	$(CARGO) test --workspace --all-features --test main -- --ignored http::ten_thousand

.PHONY: tls-storm
tls-storm: ## Have 10,000 clients begin a TLS handshake at once, and see no lease lost and no election (half a minute)
	$(CARGO) test --workspace --all-features --test main -- --ignored --nocapture security::storm::

.PHONY: pure
pure: ## Check that wire, the engine and the client's core build without std: no clock, no I/O
	$(CARGO) check -p wire
	$(CARGO) check -p wire --features archive
	$(CARGO) check -p engine
	$(CARGO) check -p client-core

.PHONY: pure-proof
pure-proof: ## Plant a clock in each pure module and see `make pure` fail
	$(call need,git)
	.ci/pure-proof

.PHONY: adding
adding: ## Add a kind of request to a copy of the tree, as docs/internals/adding-a-request.md does, and see what follows
	harness/docs/adding-a-request

.PHONY: tidy
tidy: ## Check what rustfmt and clippy cannot
	$(CARGO) test -p tidy

.PHONY: console-test
console-test: ## Drive the console of three real nodes in headless Chromium (needs chromium-driver)
	$(call need,chromedriver)
	$(CARGO) test --workspace --all-features --test main -- --ignored --nocapture --test-threads 1 console::

.PHONY: console-pictures
console-pictures: ## Take the pictures of docs/operate/console.md anew (needs chromium-driver and pngquant)
	$(call need,pngquant)
	mkdir -p "$(TARGET)/console"
	TERCET_PICTURES="$(abspath $(TARGET))/console" $(MAKE) console-test
	for picture in $$(grep -oE 'console/[a-z-]+\.png' docs/operate/console.md); do \
		pngquant --force --strip --nofs --output "docs/$$picture" 64 "$(TARGET)/$$picture"; done

.PHONY: chaos
chaos: release ## Real nodes under faults and load, 3 then 5 of them, 14 minutes (SEED=1; KEEP=1; TLS=1; TERCET_IO=epoll; as root)
	$(BENCH) chaos --nodes 3 --minutes 6 --seed $(SEED) $(if $(TLS),--tls) --json "$(REPORTS)/chaos/3-nodes.json"
	$(BENCH) chaos --nodes 5 --minutes 6 --seed $(SEED) $(if $(TLS),--tls) --json "$(REPORTS)/chaos/5-nodes.json"
	$(BENCH) chaos --nodes 3 --minutes 0 --kills 20 --seed $(SEED) $(if $(TLS),--tls) --json "$(REPORTS)/chaos/kills.json"

.PHONY: networks
networks: ## Real nodes in network namespaces: addresses, silence, distance, restarts, probes; 2 minutes (as root; needs ip, nft, vde)
	$(call need,ip nft python3)
	$(CARGO) test --workspace --all-features --test main -- networks:: --ignored --test-threads 6 --show-output

.PHONY: upgrade
upgrade: ## Roll a live cluster from an older version to this one under load (OLDER=commit)
	harness/compat/upgrade "$(TARGET)" "$(OLDER)"

.PHONY: sim
sim: ## Replay one seed of the simulator (SEED=1; GATEWAYS=1: with gateways; AUTH=1: with principals; SPLITS=1: with splits)
	$(CARGO) run --release -p simulator --bin tercet-sim -- --seed $(SEED) $(if $(GATEWAYS),--gateways) $(if $(AUTH),--auth) $(if $(SPLITS),--splits)

.PHONY: sims
sims: ## Run many seeds of the simulator (N=200; TOPICS=1: only those with topics; GATEWAYS=1: with gateways; AUTH=1: with principals; SPLITS=1: with splits)
	$(CARGO) run --release -p simulator --bin tercet-sim -- --count $(N) --cells $(if $(TOPICS),--topics) $(if $(GATEWAYS),--gateways) $(if $(AUTH),--auth) $(if $(SPLITS),--splits)

.PHONY: fleet
fleet: ## Count messages, bytes and moves in simulated clusters of 3 to 100 nodes, with splits and a zone failure
	$(CARGO) run --release -p simulator --bin tercet-sim -- --fleet 3,10,30,100

.PHONY: sim-speed
sim-speed: ## How much faster than real time three simulated nodes run, at about 100 calls a second
	$(CARGO) run --release -p simulator --bin tercet-sim -- --speed --count 5

.PHONY: model
model: ## Visit every state of consensus in a few small scopes (SCOPE="2 0 1 0 slow" STATES=40000000: that one)
	SCOPE="$(SCOPE)" STATES="$(STATES)" $(CARGO) test --release -p engine --lib \
		no_state_of_a_large -- --ignored --nocapture

.PHONY: model-mutants
model-mutants: ## Plant known bugs in consensus, one by one, and see the model's way to each
	RUSTFLAGS="--cfg tercet_mutants" CARGO_TARGET_DIR=$(TARGET)/mutants \
		$(CARGO) test --release -p engine --lib planted_bugs -- --nocapture

.PHONY: cache-model
cache-model: ## Visit every state of near caches in a few small scopes: by the code of both sides, and as a protocol (needs rumur)
	SCOPE="$(SCOPE)" STATES="$(STATES)" $(CARGO) test --release -p engine --lib \
		no_agent_of_a_larger -- --ignored --nocapture | tee $(TARGET)/near-caches.txt
	$(if $(SCOPE),,engine/models/check "$(TARGET)" "$(TARGET)/near-caches.txt")

.PHONY: cache-model-mutants
cache-model-mutants: ## Plant known bugs in near caches, one by one, and see the model's shortest way to each
	RUSTFLAGS="--cfg tercet_mutants" CARGO_TARGET_DIR=$(TARGET)/mutants \
		$(CARGO) test --release -p engine --lib planted_in_near_caches -- --nocapture

.PHONY: members-mutants
members-mutants: ## Plant known bugs in changes of membership, and see the simulation of consensus catch each
	RUSTFLAGS="--cfg tercet_mutants" CARGO_TARGET_DIR=$(TARGET)/mutants \
		$(CARGO) test --release -p engine --lib planted_changes -- --nocapture
	RUSTFLAGS="--cfg tercet_mutants" CARGO_TARGET_DIR=$(TARGET)/mutants \
		$(CARGO) test --release -p engine --lib planted_in_bootstrap -- --nocapture

.PHONY: mutants
mutants: ## Plant known bugs in the engine, one by one, and see the simulator catch each (SEEDS=10000; AUTH=1: only those of access control; SPLITS=1: of splits)
	RUSTFLAGS="--cfg tercet_mutants" CARGO_TARGET_DIR=$(TARGET)/mutants \
		$(CARGO) build --release -p simulator --bin tercet-sim
	$(TARGET)/mutants/release/tercet-sim --mutants --count $(SEEDS) $(if $(AUTH),--auth) $(if $(SPLITS),--splits)

.PHONY: fuzz
fuzz: ## Feed each parser with bad bytes, T seconds each (T=60)
	harness/fuzz/run "$(TOOLS)" "$(T)"

# ---- Keep in order ----

# Its commands choose features as `make test` does, with those of tests and examples: what one of them built, the others use.
# The library `tercet` is documented apart, because the tool has the same name.
.PHONY: verify
verify: ## Check formatting, lints, tidy, purity, documentation and dependencies; writes nothing
	$(CARGO) fmt --all --check
	$(CARGO) fmt --manifest-path harness/fuzz/Cargo.toml --check
	$(CARGO) fmt --manifest-path harness/compare/Cargo.toml --check
	$(CARGO) fmt --manifest-path client/python/Cargo.toml --check
	$(CARGO) clippy --workspace --all-targets --all-features -- -D warnings
	$(CARGO) clippy -p wire -p engine -- -D warnings
	$(CARGO) clippy --manifest-path harness/fuzz/Cargo.toml --target-dir "$(TARGET)" --all-targets -- -D warnings
	$(CARGO) clippy --release $(COMPARE_CRATE) --all-targets -- -D warnings
	$(CARGO) clippy --manifest-path client/python/Cargo.toml --target-dir "$(TARGET)" --locked -- -D warnings
	$(MAKE) lint-python
	$(MAKE) tidy
	$(MAKE) pure-proof
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" \
		$(CARGO) doc --workspace --exclude client-core --exclude tercet --all-features --no-deps --document-private-items --lib --bins --examples
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc -p tercet --no-deps
	$(MAKE) deny

.PHONY: lint-python
lint-python: ## Check Python files with ruff, and those that are not tests with mypy (needs python3-venv)
	$(call need,git python3)
	.ci/lint-python "$(TOOLS)"

.PHONY: deny
deny: ## Check the licences, bans and sources of dependencies, and advisories if their database can be had
	.ci/deny "$(TOOLS)"

.PHONY: fix
fix: ## Write what can be written: formatting, clippy's own fixes, and what follows from the code (make docs)
	$(CARGO) clippy --workspace --all-targets --all-features --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	$(CARGO) fmt --manifest-path harness/fuzz/Cargo.toml
	$(CARGO) fmt --manifest-path harness/compare/Cargo.toml
	$(CARGO) fmt --manifest-path client/python/Cargo.toml
	client/python/unasync.py
	$(MAKE) docs

.PHONY: docs
docs: ## Write what follows from the code: the documents' tables, the Python client's, golden vectors of new messages
	TERCET_WRITE=1 $(CARGO) test --quiet -p wire --features archive --test main -- vectors:: protocol_doc::
	TERCET_WRITE=1 $(CARGO) test --quiet -p tercet-server --test main docs::

.PHONY: tools
tools: ## Install the developers' tools (cargo-deny, inferno) under the target directory
	$(CARGO) install --locked --debug --root "$(TOOLS)" cargo-deny
	$(CARGO) install --locked --root "$(TOOLS)" inferno

.PHONY: clean
clean: ## Remove what was built and what was measured but not kept
	$(CARGO) clean

# ---- Deploy ----

.PHONY: docker
docker: $(if $(PREBUILT),release) ## Build the image (PREBUILT=1: of this machine's build, with no other image)
	$(call need,docker)
	$(if $(PREBUILT),docker/prebuilt.sh "$(TARGET)/release" $(IMAGE),docker build -f docker/Dockerfile -t $(IMAGE) .)

.PHONY: base-images
base-images: ## Make the image that `make docker` builds in, from this machine's own files
	docker/base-images.sh

.PHONY: up
up: ## Start three nodes in containers (PROFILE=monitoring; PROFILE=full: nine)
	$(COMPOSE) $(addprefix --profile ,$(PROFILE)) up -d --no-build

.PHONY: down
down: ## Stop the containers; their volumes stay
	$(COMPOSE) --profile monitoring --profile full down

.PHONY: compose-test
compose-test: $(if $(PREBUILT),release) ## Build the image and bring compose up from a clean clone, three nodes and nine (PREBUILT=1)
	docker/test.sh $(if $(PREBUILT),"$(TARGET)/release")

.PHONY: deb
deb: $(if $(PROGRAMS),,release) ## Build the Debian package: programs, unit, manual and completions (PROGRAMS=DIR)
	$(call need,cargo strip dpkg-shlibdeps)
	deploy/package/deb "$(TOOLS)" "$(PACKED)" "$(TARGET)/debian"

.PHONY: wheel
wheel: ## Build the Python package's wheel in target/wheels (needs python3-venv)
	$(call need,cargo cc python3)
	client/python/run "$(TARGET)" wheel

.PHONY: dist
dist: $(if $(PROGRAMS),,release) ## Pack the tarball, the Debian package, the crates and their checksums in target/dist (PROGRAMS=DIR)
	$(call need,cargo strip dpkg-shlibdeps)
	deploy/package/dist "$(TOOLS)" "$(PACKED)" "$(TARGET)/dist"

.PHONY: install-test
install-test: $(if $(filter-out git,$(or $(ONLY),all)),dist) ## Install and use Tercet in each way (ONLY=git, tarball, deb or library; PROGRAMS=DIR; PROFILE=dev)
	$(call need,cargo cc git)
	deploy/package/install-test "$(TARGET)" "$(or $(PROFILE),release)" $(ONLY)

.PHONY: deploy-test
deploy-test: release ## Check Kubernetes' manifests, the Debian package and its unit (needs python3-venv and systemd)
	$(call need,python3 strip dpkg-shlibdeps systemd-analyze)
	deploy/package/deploy-test "$(TOOLS)" "$(TARGET)/release"
