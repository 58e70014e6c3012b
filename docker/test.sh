#!/usr/bin/env bash
# Checks what docs/operate/deploy.md and backup.md say about Docker and Compose.
#
#   docker/test.sh [PROGRAMS]      all cases, from a clean clone of HEAD; without PROGRAMS, the Dockerfile builds everything
#   docker/test.sh --image IMAGE   only the cases with a single container, on an existing image
#
# The project, network, ports and containers are this run's own.
set -euo pipefail
cd "$(dirname "$0")/.."
unset "${!TERCET_@}" COMPOSE_PROJECT_NAME
# Whatever is awaited comes within so many seconds.
patience=180
project=tercet-test-$$ image=tercet-test:$$ net=172.31.75 publish=127.0.74.1

read -ra program <<<"${COMPOSE:-$(docker compose version >/dev/null 2>&1 && echo docker compose || echo docker-compose)}"
compose() { "${program[@]}" -p "$project" "$@"; }
container() { docker ps -aq --filter "label=com.docker.compose.project=$project" --filter "label=com.docker.compose.service=$1"; }
inspect() { docker inspect -f "$2" "$(container "$1")"; }
tercet() { docker exec "$(container tercet1)" tercet "$@"; }
is_up() { [ "$(docker inspect -f '{{.State.Health.Status}}' "$1")" = healthy ]; }
is_healthy() { is_up "$(container "tercet$1")"; }
# Copies the CA and the admin token, as a header for curl, out of the volume.
fetch_credentials() {
    for file in ca.pem admin.tercet; do docker cp "$(container tercet1):/var/lib/tercet-security/$file" . >/dev/null; done
    sed -n 's#^tercets://\([^@]*\)@.*#Authorization: Bearer \1#p' admin.tercet >bearer
}
status_at() { curl -fsS --cacert ca.pem -H @bearer --connect-to "::$publish:$1" https://localhost/status; }
# redis_at PORT COMMAND...: sends inline commands over TLS, and prints the first line of each reply.
redis_at() {
    python3 - "$publish" "$@" <<'END'
import socket, ssl, sys
host, port, *commands = sys.argv[1:]
tcp = socket.create_connection((host, port), timeout=20)
node = ssl.create_default_context(cafile="ca.pem").wrap_socket(tcp, server_hostname="localhost").makefile("rw")
for command in commands:
    print(command, end="\r\n", file=node, flush=True)
    print(node.readline().strip(), end=" ")
END
}
passed() { printf '%4d s  ok: %s\n' "$SECONDS" "$1"; }

await() {
    local until=$((SECONDS + patience))
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$until" ] || { echo "compose: waited in vain for: $*" >&2; return 1; }
        sleep 1
    done
}

# holds COMMAND CLAIM: the claim, in Python, is true of the JSON `it` that the command prints.
holds() { $1 | python3 -c "import json, sys; it = json.load(sys.stdin); assert $2, it"; }

# serves WHY [DOCKER OPTIONS]: a single container becomes healthy, and serves locks, queues and the cache. The reason for its
# I/O backend contains WHY.
serves() {
    local why=$1 tool=(docker exec "$project" tercet)
    shift
    docker run -d --name "$project" "$@" "$image" >/dev/null
    await is_up "$project"
    "${tool[@]}" lock run nightly -- /usr/bin/tercet cache put greeting hello >/dev/null
    [ "$("${tool[@]}" cache get greeting)" = hello ]
    "${tool[@]}" queue push jobs sweep >/dev/null
    [ "$("${tool[@]}" queue pop jobs --ack 2>/dev/null)" = sweep ]
    holds "${tool[*]} status --json" "'$why' in it['nodes'][0]['status']['io_why']"
    docker rm -fv "$project" >/dev/null
}

# A seccomp profile that denies io_uring, as the default does only from Docker 25 on.
no_io_uring() {
    echo '{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"action": "SCMP_ACT_ERRNO",
        "names": ["io_uring_setup", "io_uring_enter", "io_uring_register"]}]}'
}

single_containers() {
    serves io_uring
    passed "docker run without options serves locks, queues and the cache"
    serves "io_uring is forbidden" --security-opt seccomp=<(no_io_uring) --ulimit memlock=8388608
    passed "so does a container whose profile denies io_uring"
    serves "64 KiB" --security-opt seccomp=<(no_io_uring) --ulimit memlock=65536 --cap-drop ALL --read-only
    passed "also without capabilities, and with 64 KiB of locked memory"
    serves io_uring --user 23456:23456
    passed "the image runs under any uid"
}

remove_single() {
    docker logs --tail 10 "$project" 2>&1 | grep -v 'No such container' >&2 || true
    docker rm -fv "$project" >/dev/null 2>&1 || true
}

if [ "${1:-}" = --image ]; then
    image=${2:?usage: docker/test.sh --image IMAGE}
    trap remove_single EXIT
    single_containers
    exit
fi
programs=${1:+$(realpath "$1")}

leave() {
    [ $? = 0 ] || compose --profile full logs --tail 10 >&2 || true
    remove_single
    compose --profile full down --volumes >/dev/null 2>&1 || echo "compose: the project $project is left over" >&2
    docker rmi "$image" >/dev/null 2>&1 || true
    rm -rf "$clone"
}

clone=$(mktemp -d)
(umask 022 && git clone --quiet . "$clone")
cd "$clone/docker"
trap leave EXIT

# project_with VOLUMES: prints what two runs of cluster.sh save in a new .env, with a stand-in for Docker that has these volumes.
project_with() (
    rm -f .env
    export existing=$1 COMPOSE=true
    docker() { tr ' ' '\n' <<<"$existing"; }
    export -f docker
    ./cluster.sh down && ./cluster.sh down && grep . .env
)
[ "$(project_with docker_db)" = COMPOSE_PROJECT_NAME=tercet ]
[ "$(project_with docker_tercet1)" = COMPOSE_PROJECT_NAME=docker ]
[ "$(project_with "docker_tercet1 tercet_tercet1")" = COMPOSE_PROJECT_NAME=tercet ]
passed "a new install is the project tercet, and an existing one keeps its volumes"

cp .env.example .env
printf '%s\n' "COMPOSE_PROJECT_NAME=$project" "TERCET_IMAGE=$image" "TERCET_NET=$net" "TERCET_PUBLISH=$publish" TERCET_HEARTBEAT_MS=40 >>.env
printf '%s\n' 'heartbeat-ms = 30' 'segment-size = "20MiB"' >>tercet.toml

[[ $(./cluster.sh up 2>&1) = "There is no image $image."* ]]
passed "cluster.sh asks for a build if the image is missing"

if [ -n "$programs" ]; then ./prebuilt.sh "$programs" "$image" >/dev/null; else compose build; fi
passed "the image has $(($(docker image inspect -f '{{.Size}}' "$image") >> 20)) MiB"
compose --profile monitoring --profile full config --quiet
single_containers

# foreign SERVICE: creates a container as a project of the same name in another directory would.
foreign() {
    docker create --name "$project" --label=com.docker.compose.{"project=$project","service=$1",oneoff=False,project.working_dir=/} \
        "$image" >/dev/null
}
foreign tercet1
for command in up down; do [[ $(./cluster.sh "$command" 2>&1) = *"No container was changed"* ]]; done
docker rm -v "$project" >/dev/null
foreign database
COMPOSE_REMOVE_ORPHANS=true ./cluster.sh down 2>/dev/null
docker rm -v "$project" >/dev/null
passed "cluster.sh leaves the containers of another project alone"

[[ $(./cluster.sh up 2>/dev/null) = *"clients $publish:7403"*"https://$publish:7483/"*admin.tercet* ]]
passed "cluster.sh prints the addresses and how to log in"
for node in 1 2 3; do await is_healthy "$node"; done
tercet cache put greeting hello >/dev/null
passed "three nodes are healthy under the default seccomp profile, and take a write"

fetch_credentials
if docker exec "$(container tercet1)" tercet --servers 127.0.0.1 cache get greeting 2>/dev/null; then exit 1; fi
if curl -fs "http://$publish:7482/status"; then exit 1; fi
passed "new volumes are secure: a client without a token is refused on both ports"

auth="AUTH $(cut -d' ' -f3 bearer)"
[[ "$(redis_at 7381 "INCR visits" "$auth" "INCR visits")" = "-NOAUTH "*" +OK :1 " ]]
[ "$(redis_at 7383 "$auth" "INCR visits")" = "+OK :2 " ]
passed "the Redis ports need the token, and serve the same data"

holds "status_at 7482" "it['node'] == 2 and it['advertise'] == '$net.12:7400'"
holds "status_at 7482" "(it['config']['heartbeat-ms'], it['config']['segment-size']) == (40, '20MiB')"
passed ".env goes before the mounted file, and that before the defaults"

status=/proc/$(inspect tercet1 '{{.State.Pid}}')/status
for line in 'Uid:\s10001' 'CapBnd:\s0+$' 'NoNewPrivs:\s1' 'Seccomp:\s2'; do grep -qE "^$line" "$status"; done
[ "$(inspect tercet1 '{{.HostConfig.ReadonlyRootfs}}')" = true ]
passed "an ordinary user, no capabilities, a filter of calls, a read-only root"

echo "http = \"0.0.0.0:7499\"" >>tercet.toml
compose restart tercet3 2>/dev/null
await curl -fs "http://$net.13:7499/readyz"
await is_healthy 3
[ "$(inspect tercet3 '{{.RestartCount}}')" = 0 ]
sed -i '$ d' tercet.toml
passed "the mounted file goes before the image, and the health check asks there"

compose exec -T tercet1 tercet cluster backup - >tercet.backup 2>/dev/null
compose exec -T tercet1 tercet cluster backup --verify - <tercet.backup >/dev/null
chmod a+r tercet.backup
compose down --volumes 2>/dev/null
compose run --rm init >/dev/null
compose run --rm -v "$PWD/tercet.backup:/backup:ro" tercet1 restore /backup >/dev/null
compose up -d --no-build 2>/dev/null
for node in 2 3; do await tercet cluster add-node "$net.1$node:7400"; done
for node in 1 2 3; do await is_healthy "$node"; done
[ "$(tercet cache get greeting)" = hello ]
passed "a backup restores the write into new volumes"

compose down 2>/dev/null
compose -f compose.yaml -f compose.io-uring.yaml --profile full up -d --no-build 2>/dev/null
for node in $(seq 9); do await is_healthy "$node"; done
fetch_credentials
holds "status_at 7489" "it['io'] == 'uring'"
passed "compose.io-uring.yaml turns io_uring on"
await holds "tercet cluster status --json" "len(it['nodes']) == 9 and all(group['settled'] for group in it['groups'])"
[ "$(tercet cache get greeting)" = hello ]
passed "the profile full has nine nodes, all groups are settled, and the write has outlived its containers"

compose --profile full down --volumes 2>/dev/null
TERCET_SECURITY=open compose up -d --no-build 2>/dev/null
await tercet cache put greeting hello
./cluster.sh down 2>/dev/null
[[ $(./cluster.sh up 2>/dev/null) = *"needs no login"* ]]
for node in 1 2 3; do await is_healthy "$node"; done
[ "$(tercet --servers 127.0.0.1 cache get greeting)" = hello ]
passed "volumes with data and no node secret stay open"
