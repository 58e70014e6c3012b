#!/usr/bin/env bash
# Starts or stops the cluster of compose.yaml: cluster.sh up [PROFILE...] | down. Volumes are never removed.
set -euo pipefail
cd "$(dirname "$0")"

fail() { echo "$*" >&2; exit 1; }

case ${1:-}:$# in
    up:*) profiles=("${@:2}") ;;
    down:1) profiles=(monitoring full) ;;
    *) fail "usage: docker/cluster.sh up [PROFILE...] | down" ;;
esac
options=(-f compose.yaml)
for profile in ${profiles[@]+"${profiles[@]}"}; do
    [[ $profile = monitoring || $profile = full ]] || fail "There is no profile \"$profile\". Use monitoring, full or both."
    options+=(--profile "$profile")
done

read -ra program <<<"${COMPOSE:-$(docker compose version >/dev/null 2>&1 && echo docker compose || echo docker-compose)}"
# An orphan may belong to another project of the same name.
compose() { COMPOSE_REMOVE_ORPHANS=false "${program[@]}" -p "$project" "${options[@]}" "$@"; }
# containers SERVICE [OPTION...]
containers() { docker ps -q --filter "label=com.docker.compose.project=$project" --filter "label=com.docker.compose.service=$1" "${@:2}"; }

# By default, Compose names the project after this directory, like that of any other repository with a docker/.
# The name is saved in .env, so that Compose's own commands use it too.
choose_project() {
    project=${COMPOSE_PROJECT_NAME:-}
    if [[ -z $project && -e .env ]]; then
        project=$(sed -nE "s/^ *(export +)?COMPOSE_PROJECT_NAME *= *[\"']?([[:alnum:]_.-]*).*/\2/p" .env | tail -n 1)
    fi
    [ -z "$project" ] || return 0
    local volumes
    volumes=$(docker volume ls -q)
    project=tercet
    # Volumes are named after their project, so an install under the default name keeps it.
    if grep -qx docker_tercet1 <<<"$volumes" && ! grep -qx tercet_tercet1 <<<"$volumes"; then project=docker; fi
    printf '\nCOMPOSE_PROJECT_NAME=%s\n' "$project" >>.env
}

# Compose replaces or removes every container with the same project and service, whoever created it.
refuse_foreign_containers() {
    local services service ids id dir
    services=$(compose config --services)
    for service in $services; do
        ids=$(containers "$service" -a)
        for id in $ids; do
            dir=$(docker inspect -f '{{index .Config.Labels "com.docker.compose.project.working_dir"}}' "$id")
            [ "$dir" -ef . ] || fail "The container $id (service $service of the Compose project \"$project\") was created in" \
                "${dir:-an unknown directory}, not in $PWD. No container was changed. Remove it or rename its project." \
                "For a separate cluster with new volumes, set another COMPOSE_PROJECT_NAME in $PWD/.env."
        done
    done
}

# Compose would try to pull a missing image. Tercet's is in no registry, unless its name says so.
require_image() {
    local image
    image=$(compose config | sed -nE 's#^ *image: (tercet[^/]*)$#\1#p' | sed -n 1p)
    [ -z "$image" ] || docker image inspect "$image" >/dev/null 2>&1 || fail "There is no image $image. Build it first with \`make docker\`."
}

address() { docker port "$1" "$2" 2>/dev/null | sed -n 1p; }

print_addresses() {
    local first id node scheme=http files=/var/lib/tercet-security
    first=$(containers tercet1 | sed -n 1p)
    [ -n "$first" ] || fail "Node 1 is not running. See \`${program[*]} logs tercet1\` in $PWD."
    if docker cp "$first:$files/defaults.toml" - | grep -a '^node-secret' >/dev/null; then scheme=https; fi
    echo
    for node in 1 2 3 4 5 6 7 8 9; do
        for id in $(containers "tercet$node"); do
            echo "Node $node: clients $(address "$id" 7400), Redis $(address "$id" 6379), console $scheme://$(address "$id" 7480)/"
        done
    done
    for id in $(containers prometheus); do echo "Prometheus: http://$(address "$id" 9090)"; done
    for id in $(containers grafana); do echo "Grafana: http://$(address "$id" 3000)"; done
    echo
    if [ "$scheme" = http ]; then
        echo "The cluster is open, and needs no login: tercet --servers $(address "$first" 7400) status"
        return
    fi
    cat <<END
To log in as the administrator:
  docker cp $first:$files/admin.tercet .
  tercet --servers @admin.tercet status
The console, HTTP and Redis take the token in that file, between "tercets://" and "@". To get their CA:
  docker cp $first:$files/ca.pem .
END
}

choose_project
refuse_foreign_containers
if [ "$1" = up ]; then
    require_image
    compose up -d --no-build
    print_addresses
else
    compose down
fi
