#!/bin/bash
# Usage, as root: move-in.sh ENGINE RAYOS_MOVE REGISTRY FIRST SECOND
#
# Runs the project dns on a real Docker engine, and moves it to the cluster at DOCKER_HOST, as docs/guide/moving.md does.
# It gets the record with the number FIRST before the first copy, and SECOND before the second one.
# engine.sh explains the first two arguments.
here=$(realpath "$(dirname "$0")")
. "$here/../clients/docker/engine.sh"

registry=$1
first=$2
second=$3
knotc='docker exec dns-knot-1 knotc -s /run/knot/knot.sock'

add_record() {
    $knotc zone-begin home.test
    $knotc zone-set home.test "$1.home.test." 60 TXT "$1"
    $knotc zone-commit home.test
}

# The engine has no network, so it cannot pull, and its container is reached only by exec.
skopeo copy --src-tls-verify=false "docker://$registry/knot:1" docker-daemon:knot:1
cp -r "$here/dns" "$scratch"
cd "$scratch/dns"
docker compose -f compose.yaml -f - up --detach <<< 'services: {knot: {network_mode: none}}'
timeout 120 sh -c "until $knotc status; do sleep 0.2; done"

add_record "$first"
move to

add_record "$second"
docker compose stop
echo y | move to

on_cluster compose up --detach
