#!/bin/bash
# Checks that docker compose on DOCKER_HOST and schedule apply on ADDRESS give one Compose file the same meaning.
# Each tool replaces the container of the other without losing data, and stores the same specification.
set -euxo pipefail
exec < /dev/null
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
mkdir "$scratch/both"
cd "$scratch/both"

# write_file VERSION
write_file() {
    cat > compose.yaml << END
name: both
services:
  web:
    image: busybox
    command: sleep 9999
    environment: {VERSION: $1, MASK: 022}
    mem_limit: 64M
    stop_grace_period: 1s
    ports: ["8087:80"]
    volumes: [data:/named, /anonymous, ./site:/bind, ../outer:/outer]
volumes:
  data:
END
}

# The container does not listen on its port, so it never becomes ready.
apply() {
    ssh "$ADDRESS" schedule apply - --detach < compose.yaml
}

inside() {
    docker compose exec -T web "$@"
}

# holds TEXT DIRECTORY...
holds() {
    for directory in "${@:2}"; do
        [ "$(inside cat "$directory/file")" = "$1" ]
    done
}

# save_options FILE
# The host name and the name of an anonymous volume are random, and so is the order in which Compose sends lists.
save_options() {
    ssh "$ADDRESS" schedule options both-web-1 | grep -e '--[a-z]' | grep -ve --hostname |
        sed -E 's/ +/ /g; s/ $//; s|[^ ]+:/anonymous|RANDOM:/anonymous|' | sort > "$1"
    grep RANDOM:/anonymous "$1"
}

is_removed() {
    for list in 'ps -a' 'network ls'; do
        left=$(docker $list -q --filter label=com.docker.compose.project=both)
        [ -z "$left" ]
    done
}

# Compose creates the project, apply updates it, and Compose removes it.
write_file one
docker compose up -d
save_options up-one
inside sh -c 'echo first | tee /named/file /anonymous/file /bind/file /outer/file'

write_file two
apply | grep 'updated both-web-1'
[ "$(inside sh -c 'echo $VERSION')" = two ]
holds first /named /anonymous /bind /outer
save_options apply-two

docker compose down
is_removed

# The reverse. As on a Docker host, a container that replaces none gets a new anonymous volume.
write_file one
apply | grep 'started both-web-1'
holds first /named /bind /outer
save_options apply-one
inside sh -c 'echo second | tee /named/file /anonymous/file /bind/file'

write_file two
docker compose up -d
[ "$(inside sh -c 'echo $VERSION')" = two ]
holds second /named /anonymous /bind
save_options up-two

ssh "$ADDRESS" project delete both --volumes
is_removed

diff up-one apply-one
diff up-two apply-two
