#!/usr/bin/env bash
# A walk through what Tercet does, on three real nodes: demo.sh PROGRAMS. `make demo` runs it; docs/start.md has a recording.
#
# Every command that is shown is run as it stands there, and the walk fails where it does not do what is said of it.
# QUICK=1 neither pauses nor opens a browser. Node N listens on ${PORTS}N, and for HTTP on ${HTTP_PORTS}N.
set -euo pipefail
programs=$(realpath "$1") quick=${QUICK:-} ports=${PORTS:-742} http_ports=${HTTP_PORTS:-752}
export PATH=$programs:$programs/examples:$PATH
# Whatever is awaited comes within so many seconds, or the walk fails.
patience=60

bold='' green='' plain=''
if [ -t 1 ] && [ -z "${NO_COLOR:-}" ]; then bold=$'\e[1m' green=$'\e[32m' plain=$'\e[0m'; fi

# ---- How it is told ----

chapter() {
    if [ -z "$quick" ] && [ -t 0 ]; then read -rp $'\n(Enter goes on) '; fi
    printf '\n%s## %s%s\n' "$bold" "$1" "$plain"
}

say() {
    printf '%s# %s%s\n' "$bold" "$1" "$plain"
    [ -n "$quick" ] || sleep 2
}

# run COMMAND [STATUS]: shows it, runs it in this shell, and shows what it printed. It must end with the status, or 0.
run() {
    local status=0
    printf '%s$ %s%s\n' "$green" "$1" "$plain"
    # A new file: a job that was begun earlier may still write to the old one.
    rm -f said
    eval "$1" >said 2>&1 </dev/null || status=$?
    awk 1 said
    [ "$status" = "${2:-0}" ] || fail "it ended with $status, and not with ${2:-0}"
}

# said PATTERN: the last command printed a line like this.
said() { grep -qE -- "$1" said || fail "it did not say: $1"; }

fail() {
    echo "demo: FAILED: $1" >&2
    tail -n 5 ./*.log >&2 || true
    exit 1
}

# await COMMAND...: tries it until it succeeds, and shows what the last try printed.
await() {
    local until=$((SECONDS + patience))
    until "$@" &>tried; do
        [ "$SECONDS" -lt "$until" ] || { cat tried; return 1; }
        sleep 0.1
    done
    cat tried
}

leave() {
    trap '' INT TERM
    jobs -p | xargs -r kill 2>/dev/null || true
    wait
    rm -rf "$dir"
}

command -v curl >/dev/null || { echo "demo: it needs curl" >&2; exit 1; }
dir=$(mktemp -d "$programs/demo.XXXXXX")
trap leave EXIT
trap 'exit 130' INT TERM
cd "$dir"
unset "${!TERCET_@}"

# ---- What is told ----

echo "${bold}## Three nodes${plain}"
say 'Each has a number, a directory and two ports. `await` tries a command until it succeeds.'
run "export TERCET_PEERS=1=127.0.0.1:${ports}1,2=127.0.0.1:${ports}2,3=127.0.0.1:${ports}3"
run "export TERCET_SERVERS=127.0.0.1:${ports}1,127.0.0.1:${ports}2,127.0.0.1:${ports}3"
run 'export TERCET_CORES=1 TERCET_PIN=none TERCET_SEGMENT_SIZE=20MiB'
run "start() { tercetd --node \$1 --data-dir \$1 --listen 127.0.0.1:$ports\$1 --http 127.0.0.1:$http_ports\$1 &>> \$1.log & pid[\$1]=\$!; }"
run "ready() { await curl -fs http://127.0.0.1:$http_ports\$1/readyz; }"
run 'start 1; start 2; start 3; ready 1 && ready 2 && ready 3'
run 'await tercet status'
console=http://127.0.0.1:${http_ports}1/console
if [ -z "$quick" ] && [ -n "${DISPLAY:-}${WAYLAND_DISPLAY:-}" ] && command -v xdg-open >/dev/null; then
    # It is none of our jobs: the browser stays.
    setsid -f xdg-open "$console" >/dev/null 2>&1
fi
say "The console shows all that follows: $console"

chapter 'A leader dies'
say 'What was acknowledged is on two disks at least. Node 2 is to lead every shard, and then dies.'
run 'tercet cache put greeting hello'
run 'for group in 1 2 3; do await tercet cluster transfer-leader $group 2; done'
for group in 1 2 3; do said "node 2 leads shard $((group - 1)) "; done
run 'kill -9 ${pid[2]}; wait ${pid[2]} 2>/dev/null' 137
say 'The others elect new leaders. The key is still there, and writes go on.'
run 'tercet cache get greeting'
said '^hello$'
run 'tercet cache put greeting "hello again"'
say 'Node 2 comes back, and catches up by itself.'
run 'start 2; ready 2'
run "tercet --servers 127.0.0.1:${ports}2 cache get greeting"
said '^hello again$'

chapter 'A deadlock is broken'
say 'Two transfers lock the same accounts in opposite order (client/examples/deadlock.rs).'
run 'deadlock'
said 'refused as a deadlock'
said 'ada -> bob: done'
said 'bob -> ada: done'
say 'Only one was refused, and the cluster remembers why.'
[ "$(grep -c refused said)" = 1 ] || fail 'both were refused'
run 'tercet lock history --deadlocks'
said 'ada|bob'

chapter 'A message comes again, and becomes a dead letter'
run 'tercet queue create mail --deliveries-max 3 --backoff 10ms'
run 'tercet queue push mail "Dear Ada"'
say 'A consumer takes it and vanishes. When its time is over, the message comes again.'
run 'tercet queue pop mail --visibility 200ms'
said 'Dear Ada'
say 'The next consumer fails twice. After three deliveries the message is set aside.'
run "tercet queue work mail --count 2 -- sh -c 'echo delivery \$TERCET_MESSAGE_DELIVERY; exit 1'"
said '^delivery 2$'
said '^delivery 3$'
run 'tercet queue dlq mail'
said 'Dear Ada'
say 'Once the consumer is fixed, the dead letter goes back.'
run 'tercet queue redrive mail'
run 'tercet queue pop mail --wait 10s --ack'
said 'Dear Ada'

chapter 'A near cache is never stale'
say 'A shop keeps a price in memory: in a plain map, and in a near cache (client/examples/prices.rs).'
run 'prices'
said 'writes 4: the map says 3, the near cache says 4'
say 'A write waits until all near caches have invalidated the key. The tool checks the same of a live cluster.'
run 'tercet cache check --count 2 --every 100ms'

chapter 'One key through the MESI states'
say 'Two near caches share a key, until one of them writes it (client/examples/mesi.rs).'
run 'mesi'
said 'A: Invalid +B: Invalid'
said 'A: Shared +B: Shared'
said 'A: Exclusive +B: Invalid'
said 'A: Modified +B: Invalid'
said 'B reads 2, .* A: Invalid +B: Shared'
say 'The tool names the state of any key. It asks an owner without recalling the key.'
run 'tercet cache why scores/ada'
said '^Invalid'

chapter 'A rolling restart under load'
say 'One client holds a lock, and four count as fast as they can.'
run "tercet lock run nightly -- sh -c 'until test -e over; do sleep 0.1; done' & holder=\$!"
run 'count() { until test -e over; do tercet cache incr visits || echo FAILED; done >> counted; }'
run 'for _ in 1 2 3 4; do count & counters+=($!); done'
run 'await tercet lock show nightly && await test -s counted'
say 'A node that is told to stop hands its shards over first. The next one follows when it is ready again.'
run 'for n in 1 2 3; do kill ${pid[n]}; wait ${pid[n]}; start $n; echo "node $n: $(ready $n) at $(tail -1 counted)"; sleep 1; done'
for node in 1 2 3; do said "node $node: ready at"; done
say 'The lock was held throughout. No write failed, and each was counted once.'
run 'touch over; wait ${counters[@]} && wait $holder'
run 'grep -c FAILED counted' 1
run 'echo "acknowledged: $(wc -l < counted), counted: $(tercet cache get visits)"'
said '^acknowledged: ([0-9]+), counted: \1$'

chapter 'That was all'
say 'The nodes stop, and their data goes. docs/start.md goes on from here.'
