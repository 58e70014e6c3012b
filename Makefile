# `make help` lists the targets whose description follows two hashes, and `make help ALL=1` also those with three.
#
# Every target works on a fresh Linux machine with a Rust toolchain, make and a C compiler, or names what else it needs.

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

# $(call choose,DEFAULT) is the variable named TARGET.WHAT, which has the commands of one variant of the current target.
choose = $(or $($@.$(or $(WHAT),$(1))),$(error `make $@` needs WHAT= with one of: $(sort $(patsubst $@.%,%,$(filter $@.%,$(.VARIABLES))))))

CARGO  ?= $(call need,cargo cc)cargo
# Where cargo builds, and where the tools that only developers need are kept.
TARGET := $(or $(CARGO_TARGET_DIR),target)
TOOLS  := $(abspath $(TARGET))/tools
# Cargo chooses features by the packages that a command names. Commands that name the same ones share one build.
RELEASE_BUILD = $(CARGO) build --release -p tercet-server -p tercet-cli -p harness -p cost
WORKSPACE := --workspace --all-features
OTHER_WORKSPACES := client/python harness/compare harness/fuzz
# harness/compare is a separate workspace with its own profile, so it has its own target directory.
COMPARE_TARGET ?= $(TARGET)/compare
COMPARE_CRATE = $(call need,protoc)--manifest-path harness/compare/Cargo.toml --target-dir "$(COMPARE_TARGET)"

# What a recipe can be told: make bench QUICK=1 KEEP=1, make sim SEED=7, make sims N=500.
QUICK ?=
FULL  ?=
SEED  ?= 1
N     ?= 200
FROM  ?= 0
SEEDS ?= 10000
SCOPE ?=
STATES ?=
IMAGE ?= tercet:latest
# Of compose: monitoring, full, or both. Of install-test and mutants: cargo's profile.
PROFILE ?=
# A directory with the programs, which are then not built.
PROGRAMS ?=
PACKED := $(or $(PROGRAMS),$(TARGET)/release)
BENCH  := $(PACKED)/tercet-bench
TESTED := $(or $(PROGRAMS),$(TARGET)/debug)
# An image is made of what `make release` built, and nothing is compiled in Docker.
PREBUILT ?=
TOPICS ?=
# Further flags of a benchmark, or of pytest.
ARGS ?=
# Each node's own volume, such as cloud or iops=3000,bandwidth=125MiB. It needs root.
VOLUME ?=
VOLUME_FLAG = $(if $(VOLUME),'--volume=$(VOLUME)')
EXAMPLES ?= 100
MESSAGES ?= 10000000
# The last version of feature level 2.
OLDER ?= 78570f8
# Where a measurement goes: under the target directory, or with KEEP=1 to a dated folder that can be committed.
KEEP  ?=
REPORTS := $(if $(KEEP),bench-reports/$(shell date -u +%F)-$(shell git rev-parse --short=7 HEAD),$(TARGET)/bench-reports)

# cargo-nextest overlaps the tests of all programs (.config/nextest.toml). Without it, or with NEXTEST=, cargo runs them.
NEXTEST ?= $(shell command -v cargo-nextest)
export NEXTEST_TEST_THREADS ?= $(shell echo $$(($$(nproc) + 4)))
RUN_TESTS = $(CARGO) $(if $(NEXTEST),nextest run,test)
# cargo's --lib ignores `test = false`, so the two large libraries that have it are left out by name.
LIBRARY_TESTS := --lib --exclude client-core --exclude compat
# All other targets with tests, as in --bin=tercet and --test=seeds.
PROGRAM_TESTS = $(or $(shell $(CARGO) metadata --no-deps --format-version 1 | tr '{' '\n' \
	| sed -nE 's/^"kind":\["(bin|test)"\].*"name":"([^"]+)".*"test":true.*/--\1=\2/p'),$(error `cargo metadata` lists no test programs))
# `main` starts real nodes, `tool` starts the tool, and `memory` measures its own process.
PURE_TESTS = $(LIBRARY_TESTS) $(filter-out --test=main --test=tool --test=memory,$(PROGRAM_TESTS))
# The modules of `main` that belong to `make test` and to `make test-memory`. `make test-system` runs the others.
QUICK_MODULES := docs:: services::
MEMORY_MODULES := memory::
# The outside programs that `make test-system` runs. Its test of a full disk also needs root or user namespaces.
SYSTEM_TOOLS := curl haproxy jq mount nginx nsenter openssl prometheus promtool python3 unshare

##@ Start here

.PHONY: release
release: ## Build tercetd, tercet and tercet-bench with optimizations
	$(RELEASE_BUILD) --bin tercetd --bin tercet --bin tercet-bench

.PHONY: run
run: $(if $(PROGRAMS),,release) ## Start three local nodes until Ctrl-C
	$(BENCH) nodes

.PHONY: demo
demo: debug-programs ## Walk through failover, a deadlock, dead letters, near caches and a rolling restart (QUICK=1: unattended)
	$(call need,curl)
	QUICK=$(QUICK) docs/demo.sh "$(TESTED)"

.PHONY: test
test: ## Run the pure tests, a few dozen seeds, and each service on a real cluster (T=filter: any test by name; P=engine: one package's unit tests)
ifneq ($(P),)
	$(RUN_TESTS) -p $(P) --all-features --lib -- $(T)
else ifeq ($(T),)
	$(MAKE) test-programs
	$(RUN_TESTS) $(WORKSPACE) $(PURE_TESTS)
	$(RUN_TESTS) $(WORKSPACE) --test main -- $(QUICK_MODULES)
	$(CARGO) test $(WORKSPACE) --exclude client-core --doc
	$(CARGO) test -p wire --config profile.dev.package.wire.opt-level=0
	$(MAKE) pure
else
	$(RUN_TESTS) $(WORKSPACE) -- $(T)
endif

.PHONY: bench
bench: $(if $(PROGRAMS),,bench-programs) ## Measure three local nodes for 3 minutes, against service-level targets (QUICK=1; FULL=1; KEEP=1; VOLUME=cloud; ARGS=)
	$(if $(FULL),$(MAKE) measure WHAT=traces)
	$(BENCH) suite $(if $(QUICK),--quick) $(if $(FULL),--full) --out "$(REPORTS)" $(VOLUME_FLAG) $(ARGS)
	$(if $(FULL),$(MAKE) measure WHAT=size ARGS=)

.PHONY: help
help: ## List the main targets (ALL=1: every target)
	@awk -F ':.* ##$(if $(ALL),#?) ' '/^##@/ { print "\n" substr($$0, 5) } /^[a-z-]+:/ && NF > 1 { printf "  %-17s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: bench-programs
bench-programs:
	$(RELEASE_BUILD) --bin tercetd --bin tercet-bench

# All tests, and the programs that they start. One command for all keeps the CPUs busier than one for each part.
.PHONY: test-programs
test-programs:
	$(CARGO) test $(WORKSPACE) --no-run

# The programs that tests start. After `make test`, they are up to date.
.PHONY: debug-programs
debug-programs:
	$(if $(PROGRAMS),,$(CARGO) build $(WORKSPACE) --bin tercetd --bin tercet --bin tercet-bench --examples)

##@ Check a change

.PHONY: verify
verify: lint-rust lint-python tidy lint-docs deny ## Check formatting, lints, tidy, documentation and dependencies; writes nothing

.PHONY: fix
fix: ## Apply formatting and clippy's fixes, and regenerate code and reference tables
	$(CARGO) clippy $(WORKSPACE) --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	for it in $(OTHER_WORKSPACES); do $(CARGO) fmt --manifest-path $$it/Cargo.toml; done
	client/python/unasync.py
	$(MAKE) docs

.PHONY: test-system
test-system: test-programs ## Run the other tests on real processes (needs curl, haproxy, jq, nginx, openssl, prometheus, python3 and namespaces)
	$(call need,$(SYSTEM_TOOLS))
	$(RUN_TESTS) $(WORKSPACE) --test main --test tool -- $(addprefix --skip ,$(QUICK_MODULES) $(MEMORY_MODULES))

# Without nextest, the tests of `node` are selected by their modules, because `-p node` would build it again with other features.
.PHONY: test-epoll
test-epoll: test-programs ## Repeat the tests of node and of each service with io_uring denied, so that they use epoll (FULL=1: every test on real nodes)
	$(call need,python3 $(if $(FULL),$(SYSTEM_TOOLS)))
	.ci/without_io_uring.py $(RUN_TESTS) $(WORKSPACE) $(LIBRARY_TESTS) $(if $(NEXTEST),-E 'package(node)',-- bench:: data_plane:: io:: net:: storage::)
	.ci/without_io_uring.py $(RUN_TESTS) $(WORKSPACE) --test main -- $(if $(FULL),--skip $(MEMORY_MODULES),services::)
	$(if $(FULL),.ci/without_io_uring.py $(MAKE) test-memory)

# The first command links `client` without features, which a build of the whole workspace cannot do.
.PHONY: compat
compat: debug-programs ## Check that each release's programs and stored data still work (ONLY=stored, surface, programs, security, redis_port, growth or differences)
	$(call need,python3)
	$(CARGO) check -p compat --all-targets
	TERCET_BIN="$(TESTED)" python3 -B -m unittest discover -s harness/compat/tests -p "test_$(or $(ONLY),*).py"

.PHONY: python-test
python-test: debug-programs ## Install the Python wheel, and test it against real nodes (GIT=1: install the last commit; ARGS="-k child")
	$(call need,cargo cc python3)
	client/python/run "$(TARGET)" $(if $(GIT),git,test) "$(TESTED)" $(ARGS)

celery-test.test = harness/celery/run "$(TARGET)" test "$(TESTED)"
celery-test.oldest = harness/celery/run "$(TARGET)" oldest "$(TESTED)"
celery-test.chaos = harness/celery/run "$(TARGET)" chaos "$(TESTED)"
celery-test.suites = $(call need,ip unshare valkey-server)harness/celery/run "$(TARGET)" suites "$(TESTED)"

.PHONY: celery-test
celery-test: debug-programs ## Test Celery and kombu on real nodes (WHAT=oldest: with Celery 5.3; WHAT=chaos: 10,000 tasks under kills and stalls; WHAT=suites: Celery's own tests, also on Valkey; ARGS=)
	$(call need,cargo cc python3)
	$(call choose,test) $(ARGS)

.PHONY: celery-oldest-test
celery-oldest-test: ### The same as celery-test WHAT=oldest, for CI
	$(MAKE) celery-test WHAT=oldest

.PHONY: redis-test
redis-test: debug-programs ## Run the test suites of redis-py and Redis against three nodes (needs tcl, apt and namespaces)
	$(call need,python3 tclsh ip unshare)
	harness/redis/run "$(TOOLS)" suites "$(TESTED)" $(ARGS)

# Measurements need a quiet machine, so the steps run one at a time. All of them run even if one fails.
.PHONY: release-check
release-check: ## Run what CI leaves out: the last release's tests, cost, pure-proof, test-memory, all tests on epoll, 1,000 seeds and the demo
	$(MAKE) --jobs 1 --keep-going release-tests cost pure-proof test-memory test-epoll sims demo FULL=1 N=1000 QUICK=1

.PHONY: clean
clean: ## Remove what was built and what was measured but not kept
	$(CARGO) clean

# clippy links nothing, so any file can stand in for libFuzzer, which would be compiled from C++.
.PHONY: lint-rust
lint-rust: export CUSTOM_LIBFUZZER_PATH = /dev/null
lint-rust: ### Check formatting, and run clippy
	$(call need,protoc)
	$(CARGO) fmt --all --check
	for it in $(OTHER_WORKSPACES); do $(CARGO) fmt --manifest-path $$it/Cargo.toml --check; done
	$(CARGO) clippy $(WORKSPACE) --all-targets -- -D warnings
	$(CARGO) clippy -p wire -p engine -- -D warnings
	for it in $(OTHER_WORKSPACES); do \
		$(CARGO) clippy --manifest-path $$it/Cargo.toml --target-dir "$(TARGET)" --locked --all-targets -- -D warnings; done

# Libraries and programs are documented apart, because one of each is named `tercet`. With --examples, cargo chooses the same
# features as for clippy, and reuses its dependencies.
DOCUMENT = RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" \
	$(CARGO) doc $(WORKSPACE) --exclude client-core --no-deps --document-private-items --examples

.PHONY: lint-docs
lint-docs: ### Build the API documentation, and fail at a warning
	$(DOCUMENT) --bins
	$(DOCUMENT) --lib

.PHONY: lint-python
lint-python: ### Check Python files with ruff, and those that are not tests with mypy (needs python3-venv)
	$(call need,git python3)
	.ci/lint-python "$(TOOLS)"

.PHONY: tidy
tidy: ### Check what rustfmt and clippy cannot
	$(CARGO) test -p tidy

.PHONY: deny
deny: ### Check the licences, bans and sources of dependencies, and advisories if their database can be had
	.ci/deny "$(TOOLS)"

# The engine links wire with its feature `archive`, and the core links it without.
.PHONY: pure
pure: ### Check that wire, the engine and the client's core build without std: no clock, no I/O
	$(CARGO) check -p engine
	$(CARGO) check -p client-core

.PHONY: pure-proof
pure-proof: pure ### Plant a clock in each pure module and see `make pure` fail
	$(call need,git)
	.ci/pure-proof "$(TARGET)"

.PHONY: test-memory
test-memory: export NEXTEST_TEST_THREADS = 1
test-memory: export RUST_TEST_THREADS = 1
test-memory: test-programs ### Run the tests that measure resident memory, one at a time
	$(RUN_TESTS) $(WORKSPACE) --test memory
	$(RUN_TESTS) $(WORKSPACE) --test main -- $(MEMORY_MODULES)

.PHONY: release-tests
release-tests: debug-programs ### Run the last release's Python and Celery tests, unchanged, against this version
	$(call need,cargo cc git python3)
	python3 -B -m harness.compat.tools.release_tests "$(TARGET)" "$(TESTED)"

.PHONY: redis-apps-test
redis-apps-test: debug-programs ### Test the Redis port with Python's cache, lock and queue libraries (PROGRAMS=DIR; ARGS="-k split"; needs haproxy)
	$(call need,python3 haproxy)
	harness/redis/run "$(TOOLS)" apps "$(TESTED)" $(ARGS)

.PHONY: redis-apps-extended-test
redis-apps-extended-test: debug-programs ### Test Sidekiq, Symfony and Laravel, and run 10,000 jobs of RQ, BullMQ and Sidekiq while leaders are killed (needs ruby-sidekiq, php-cli, php-redis, php-symfony-cache, php-symfony-lock and php-laravel-framework)
	$(call need,python3 sidekiq php)
	harness/redis/run "$(TOOLS)" apps "$(TESTED)" -m extended $(ARGS)

.PHONY: console-test
console-test: debug-programs ### Drive the console of three real nodes in headless Chromium (needs chromium-driver)
	$(call need,chromedriver)
	$(CARGO) test $(WORKSPACE) --test main -- --ignored --nocapture --test-threads 1 console::

.PHONY: api-test
api-test: $(TOOLS)/python/bin/st debug-programs ### Hold three nodes to their OpenAPI document with schemathesis, and kill leaders meanwhile (EXAMPLES=100 an operation; needs python3-venv)
	TERCET_SCHEMATHESIS="$<" TERCET_EXAMPLES="$(EXAMPLES)" \
		$(CARGO) test $(WORKSPACE) --test main -- --ignored --nocapture http::schema::

$(TOOLS)/python/bin/st:
	$(call need,python3)
	python3 -m venv "$(TOOLS)/python"
	"$(TOOLS)/python/bin/pip" install --quiet 'schemathesis==4.32.5'

.PHONY: compare-test
compare-test: ### Run the unit tests of harness/compare, which start no server (needs protoc)
	$(CARGO) test --release $(COMPARE_CRATE)

.PHONY: adding
adding: ### Add a kind of request to a copy of the tree, as docs/internals/adding-a-request.md does, and see what follows
	harness/docs/adding-a-request

.PHONY: docs
docs: ### Regenerate the reference tables, the raw client's tables and the golden vectors of new messages
	TERCET_WRITE=1 $(CARGO) test --quiet $(WORKSPACE) --test protocol -- vectors:: protocol_doc::
	TERCET_WRITE=1 $(CARGO) test --quiet $(WORKSPACE) --test main docs::

.PHONY: golden
golden: debug-programs ### Have this build write its archives in harness/compat/stored (PROGRAMS=DIR: the build in DIR does)
	$(call need,python3)
	python3 -B -m harness.compat.tools.stored "$(TESTED)"
	python3 -B -m harness.compat.tools.crashed "$(TESTED)"

.PHONY: record-release
record-release: ### Record a release's APIs, flags, JSON, routes, metrics, Redis replies and Celery state in harness/compat/releases (RELEASE=commit)
	harness/compat/record-release "$(TARGET)" "$(RELEASE)" $(PROGRAMS)

.PHONY: redis-compare
redis-compare: debug-programs ### Compare the replies to generated commands on collections and channels with Valkey's (ARGS="--from 0 --count 300"; needs valkey-server)
	$(call need,python3 valkey-server)
	harness/redis/run "$(TOOLS)" compare "$(TESTED)" "$$(command -v valkey-server)" $(ARGS)

.PHONY: redis-scope
redis-scope: ### Rewrite the lists of cases that redis-test runs, from what valkey-server on the PATH passes
	$(call need,python3 tclsh ip unshare valkey-server)
	harness/redis/run "$(TOOLS)" scope "$$(command -v valkey-server)"

.PHONY: demo-record
demo-record: debug-programs ### Run the demo, and write docs/demo.svg of it
	$(call need,curl)
	QUICK=1 docs/demo.sh "$(TESTED)" | tee "$(TARGET)/demo.txt"
	harness/docs/record <"$(TARGET)/demo.txt" >docs/demo.svg

.PHONY: console-pictures
console-pictures: ### Take the pictures of docs/operate/console.md anew (needs chromium-driver and pngquant)
	$(call need,pngquant)
	mkdir -p "$(TARGET)/console"
	TERCET_PICTURES="$(abspath $(TARGET))/console" $(MAKE) console-test
	for picture in $$(grep -oE 'console/[a-z-]+\.png' docs/operate/console.md); do \
		pngquant --force --strip --nofs --output "docs/$$picture" 64 "$(TARGET)/$$picture"; done

##@ Search for faults

SIMULATE = $(CARGO) run --release -p simulator --
FEATURES = $(if $(NEAR_CACHES),--near-caches) $(if $(TOPICS),--topics) $(if $(SUBSCRIPTIONS),--subscriptions) \
	$(if $(GATEWAYS),--gateways) $(if $(AUTH),--auth) $(if $(REDIS),--redis) \
	$(if $(TIGHT),--tight) $(if $(SPLITS),--splits) $(if $(UPGRADES),--upgrades)

.PHONY: sim
sim: ## Replay one seed of the simulator (SEED=1; VERBOSE=1; to force features on: NEAR_CACHES, TOPICS, SUBSCRIPTIONS, GATEWAYS, AUTH, REDIS, TIGHT, SPLITS or UPGRADES=1; ARGS=)
	$(SIMULATE) --seed $(SEED) $(FEATURES) $(if $(VERBOSE),--verbose) $(ARGS)

.PHONY: sims
sims: ## Run many seeds (N=200; FROM=0: the first; the features of sim; ARGS=--only or --largest)
	$(SIMULATE) --from $(FROM) --count $(N) --cells $(FEATURES) $(ARGS)

.PHONY: coverage
coverage: ## List the lines of the engine that no seed executes (the settings of sims; needs LLVM's tools)
	$(call need,cargo cc)
	harness/sim/coverage "$(TARGET)" $(FROM) $(N) $(FEATURES) $(ARGS)

ENGINE_TESTS = SCOPE="$(SCOPE)" STATES="$(STATES)" $(CARGO) test --release -p engine --lib -- --nocapture
model.raft = $(ENGINE_TESTS) --ignored no_state_of_a_large
model.cache = $(ENGINE_TESTS) --ignored no_near_cache_of_a_larger | tee "$(TARGET)/near-caches.txt" \
	$(if $(SCOPE),,&& engine/models/check "$(TARGET)" "$(TARGET)/near-caches.txt")

.PHONY: model
model: ## Visit every state of small scopes (WHAT=raft, or cache with rumur; SCOPE="2 0 1 0 slow" STATES=40000000)
	$(call choose,raft)

.PHONY: mutants
mutants: ## Plant known bugs in a copy of the tree, and see each caught (WHAT=sim,raft: some detectors; BUGS=VoteTwice; SEEDS=10000; RENEW=1: record the seeds)
	$(call need,git)
	$(CARGO) run -p mutants -- --dir "$(TARGET)/mutants" --seeds $(SEEDS) $(addprefix --profile=,$(PROFILE)) $(addprefix --detectors=,$(WHAT) $(FEATURES:--%=%)) \
		$(if $(RENEW),--renew) $(BUGS)

CHAOS = $(BENCH) chaos --seed $(SEED) $(if $(TLS),--tls) $(VOLUME_FLAG)
chaos.3 = $(CHAOS) --nodes 3 --minutes 7.5 --resp-layout single --json "$(REPORTS)/chaos/3-nodes.json" $(ARGS)
chaos.5 = $(CHAOS) --nodes 5 --minutes 7.5 --resp-layout spread --json "$(REPORTS)/chaos/5-nodes.json" $(ARGS)
chaos.kills = $(CHAOS) --nodes 3 --minutes 0 --kills 20 --json "$(REPORTS)/chaos/kills.json" $(ARGS)
chaos.sick = $(CHAOS) --nodes 3 --minutes 0 --sick 3 --json "$(REPORTS)/chaos/sick.json" $(ARGS)
chaos.all = $(chaos.3) && $(chaos.5) && $(chaos.kills) && $(chaos.sick)

.PHONY: chaos
chaos: $(if $(PROGRAMS),,release) ## Real nodes under faults and load, 3 then 5 of them, 23 minutes (WHAT=3, 5, kills or sick: one part; SEED=1; KEEP=1; TLS=1; VOLUME=cloud; TERCET_IO=epoll; ARGS=; as root)
	$(call choose,all)

.PHONY: soak
soak: $(if $(PROGRAMS),,release) ## Overload nodes with 256 MiB for 10 minutes, with 2 GiB for 30, with 16 engines for 10, and with large collections for 10 (ONLY=small, large, wide or typed; as root)
	$(if $(filter-out small,$(ONLY)),,$(BENCH) soak $(ARGS))
	$(if $(filter-out large,$(ONLY)),,$(BENCH) soak --large $(ARGS))
	$(if $(filter-out wide,$(ONLY)),,$(BENCH) soak --wide $(ARGS))
	$(if $(filter-out typed,$(ONLY)),,$(BENCH) soak --typed $(ARGS))

.PHONY: fuzz
fuzz: ## Feed each parser with bad bytes, T seconds each (T=60)
	harness/fuzz/run "$(TOOLS)" "$(or $(T),60)"

.PHONY: networks
networks: debug-programs ### Real nodes in network namespaces: addresses, silence, distance, restarts, probes; 2 minutes (as root; needs ip, nft, vde)
	$(call need,ip nft python3)
	$(CARGO) test $(WORKSPACE) --test main -- networks:: --ignored --test-threads 6 --show-output

.PHONY: damage
damage: test-programs ### Damage each kind of file in each way, on one and three real nodes, and follow the remedies
	$(CARGO) test $(WORKSPACE) --test main -- damage::table:: --ignored --nocapture

.PHONY: upgrade
upgrade: ### Roll a live cluster from an older version to this one under load (OLDER=commit)
	harness/compat/upgrade "$(TARGET)" "$(OLDER)"

.PHONY: http-limits
http-limits: debug-programs ### Open 10,000 connections to a node's HTTP port, and see slow ones end (half a minute)
	$(CARGO) test $(WORKSPACE) --test main -- --ignored http::ten_thousand

.PHONY: tls-storm
tls-storm: debug-programs ### Have 10,000 clients begin a TLS handshake at once, and see no lease lost and no election (half a minute)
	$(CARGO) test $(WORKSPACE) --test main -- --ignored --nocapture security::storm::

##@ Measure

.PHONY: cost
cost: ## Count each operation's instructions; fails when one rose by 3 % (needs valgrind)
	$(call need,valgrind)
	$(RELEASE_BUILD) --bin tercet-cost --bin library-cost
	harness/bench/cost

pair.commit = older="$$(harness/bench/older "$(TARGET)" "$(OLDER)")" && $(BENCH) pair --before "$$older" --after "$(PACKED)/tercetd"
pair.io = TERCET_IO=uring $(BENCH) pair --before "$(PACKED)/tercetd" --after "$(PACKED)/tercetd" \
	--after-flag=--io=epoll --scenario cache-put,cache-get --shape 64x1,64x16
pair.library = $(BENCH) library
pair.http = $(BENCH) http
pair.tls = $(BENCH) tls
pair.near = $(BENCH) near
pair.redis = $(BENCH) redis --data-dir "$(TARGET)"
pair.python = $(call need,python3)client/python/run "$(TARGET)" pair "$(PACKED)"
pair.celery = $(call need,python3 valkey-server)harness/celery/run "$(TARGET)" pair "$(PACKED)"

.PHONY: pair
pair: $(if $(PROGRAMS),,bench-programs) ## Compare two setups in paired rounds (WHAT=commit with OLDER=, io, library, http, tls, near, redis, python or celery; VOLUME=cloud; ARGS=)
	$(call choose,commit) $(VOLUME_FLAG) $(ARGS)

.PHONY: compare
compare: $(if $(PROGRAMS),,bench-programs) ## Measure beside etcd, ZooKeeper, Valkey, NATS and RabbitMQ, 9 minutes (PEERS=etcd,nats; ROUNDS=3; SAMPLE=1.5 s; VOLUME=cloud; NO_PYTHON=1; KEEP=1; needs protoc)
	$(CARGO) run --release $(COMPARE_CRATE) -- --tercetd "$(PACKED)/tercetd" --data-dir "$(TARGET)" --out "$(REPORTS)" \
		$(addprefix --peers=,$(PEERS)) $(addprefix --rounds=,$(ROUNDS)) $(addprefix --seconds=,$(SAMPLE)) \
		$(addprefix --connections=,$(CONNECTIONS)) $(addprefix --threads=,$(THREADS)) $(VOLUME_FLAG) \
		$(if $(NO_PYTHON),,--python "make -s pair WHAT=python ARGS=--json")

# `tercet-bench --help` describes these. backlog needs 40 GB of disk, and crowds 12 GB of memory.
measure.backlog = $(BENCH) queue-backlog --messages $(MESSAGES) --json "$(REPORTS)/queue-backlog.json"
measure.crowds = $(BENCH) crowds
measure.restarts = $(BENCH) restarts
measure.size = mkdir -p "$(REPORTS)" && $(BENCH) size $(VOLUME_FLAG) $(ARGS) | tee "$(REPORTS)/size.txt"
measure.sizing = $(call need,python3)python3 -B harness/bench/sizing.py --programs "$(PACKED)" --data-dir "$(TARGET)" $(ARGS)
measure.split = $(BENCH) split --state $(or $(MIB),1024)
measure.traces = mkdir -p "$(REPORTS)" && $(BENCH) traces --picture "$(REPORTS)/cache-traces.svg" | tee "$(REPORTS)/cache-traces.txt"
measure.watchers = $(BENCH) watchers

.PHONY: measure
measure: $(if $(PROGRAMS),,release) ## Run one special benchmark (WHAT=backlog, crowds, restarts, size, sizing, split, traces or watchers)
	$(call choose,)

# OLDER has a default, which does not ask for a comparison.
flamegraph.older = $(if $(BEFORE),$(BEFORE)/tercetd,$(if $(filter-out file,$(origin OLDER)),$$(harness/bench/older "$(TARGET)" "$(OLDER)")))

.PHONY: flamegraph
flamegraph: $(if $(PROGRAMS),,bench-programs) ## Draw the CPU time of a leader, a follower and the client (SCENARIO=cache-put VIA=wire DEPTH=16; PROGRAMS=DIR; OLDER=commit or BEFORE=DIR adds the difference; needs perf)
	older="$(flamegraph.older)" && harness/bench/flamegraph "$(TOOLS)" "$(REPORTS)" "$(PACKED)" "$$older"

.PHONY: cost-scale
cost-scale: ### Compare those instructions at 1,000 and 10 million keys or locks, and at 10 and 10,000 connections (needs valgrind, 4 GB of memory and about 15 minutes)
	$(call need,valgrind)
	$(RELEASE_BUILD) --bin tercet-cost
	harness/bench/cost-scale

.PHONY: micro
micro: ### Time hits in a near cache, and the pieces of wire and of the pure core, each alone (QUICK=1: coarser, in a minute)
	$(CARGO) bench -p client --bench near
	$(CARGO) bench -p cost -- --noplot $(if $(QUICK),--quick)

.PHONY: fleet
fleet: ### Count messages, bytes and moves in simulated clusters of 3 to 100 nodes, with splits and a zone failure
	$(SIMULATE) --fleet 3,10,30,100

.PHONY: sim-speed
sim-speed: ### How much faster than real time three simulated nodes run, at about 100 calls a second
	$(SIMULATE) --speed --count 5

##@ Deploy

.PHONY: docker
docker: $(if $(PREBUILT),release) ## Build the image (PREBUILT=1: of this machine's build, with no other image)
	$(call need,docker)
	$(if $(PREBUILT),docker/prebuilt.sh "$(TARGET)/release" $(IMAGE),docker build -f docker/Dockerfile -t $(IMAGE) .)

.PHONY: up
up: ## Start three nodes in containers (PROFILE=monitoring; PROFILE=full: nine)
	$(call need,docker)docker/cluster.sh up $(PROFILE)

.PHONY: down
down: ## Stop the containers; their volumes stay
	$(call need,docker)docker/cluster.sh down

.PHONY: wheel
wheel: ## Build the Python package's wheel in target/wheels (needs python3-venv)
	$(call need,cargo cc python3)
	client/python/run "$(TARGET)" wheel

.PHONY: dist
dist: $(if $(PROGRAMS),,release) ## Pack the tarball, the Debian package, the crates and their checksums in target/dist (PROGRAMS=DIR)
	$(call need,cargo strip dpkg-shlibdeps)
	deploy/package/dist "$(TOOLS)" "$(PACKED)" "$(TARGET)/dist"

.PHONY: deb
deb: $(if $(PROGRAMS),,release) ### Build the Debian package: programs, unit, manual and completions (PROGRAMS=DIR)
	$(call need,cargo strip dpkg-shlibdeps)
	deploy/package/deb "$(TOOLS)" "$(PACKED)" "$(TARGET)/debian"

.PHONY: base-images
base-images: ### Make the image that `make docker` builds in, from this machine's own files
	docker/base-images.sh

.PHONY: compose-test
compose-test: $(if $(PREBUILT),release) ### Build the image and bring compose up from a clean clone, three nodes and nine (PREBUILT=1)
	docker/test.sh $(if $(PREBUILT),"$(TARGET)/release")

.PHONY: install-test
install-test: $(if $(filter-out git,$(or $(ONLY),all)),dist) ### Install and use Tercet in each way (ONLY=git, tarball, deb or library; PROGRAMS=DIR; PROFILE=dev)
	$(call need,cargo cc git)
	deploy/package/install-test "$(TARGET)" "$(or $(PROFILE),release)" $(ONLY)

.PHONY: deploy-test
deploy-test: release ### Check Kubernetes' manifests, the Debian package and its unit (needs python3-venv and systemd)
	$(call need,python3 strip dpkg-shlibdeps systemd-analyze)
	deploy/package/deploy-test "$(TOOLS)" "$(TARGET)/release"
