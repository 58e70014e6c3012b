#!/usr/bin/env bash
# Makes the image of programs that are built already: prebuilt.sh PROGRAMS IMAGE. It needs no other image.
# This is the Dockerfile's last stage, and this machine stands in for the first.
set -euo pipefail
programs=$1 image=$2 docker=$(dirname "$0")
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT

"$docker/root.sh" "$programs" "$context/out"
sed -n '/^FROM scratch/,$ { s/--from=build //; p }' "$docker/Dockerfile" >"$context/Dockerfile"
docker build -t "$image" "$context"
