#!/bin/bash
# Usage, as root: move.sh ENGINE RAYOS_MOVE MEBIBYTES STEP...
#
# Moves a project from a real Docker engine to the cluster at DOCKER_HOST and back, as docs/guide/moving.md does.
# engine.sh explains the first two arguments. The project's largest file has MEBIBYTES.
here=$(realpath "$(dirname "$0")")
. "$here/engine.sh"

large_bytes=$(($1 << 20))
shift

# refused TEXT ACTION [OPTION...]
refused() {
    if move "${@:2}"; then
        exit 1
    fi
    grep "$1" "$scratch/log"
}

# The path on the host of what the container mounts at $1.
source_of() {
    docker inspect shop-web-1 --format "{{range .Mounts}}{{if eq .Destination \"$1\"}}{{.Source}}{{end}}{{end}}"
}

manifest() {
    python3 "$here/manifest.py" "$(source_of /named)" "$(source_of /srv)" "$(source_of /srv2)" . ../media ../motd
}

# Like the cluster's image of that name, it declares two volumes, and has a file in the first.
import_image() {
    mkdir -p "$scratch"/image/{bin,srv}
    cp /bin/busybox "$scratch/image/bin"
    for name in sh sleep; do
        ln -s busybox "$scratch/image/bin/$name"
    done
    echo initial > "$scratch/image/srv/index.html"
    tar -cC "$scratch/image" . | docker import --change 'VOLUME /srv /srv2' - busybox:1
}

write_project() {
    mkdir -p "$scratch/shop"
    cat > "$scratch/shop/compose.yaml" << END
services:
  web:
    image: busybox:1
    command: sleep 99999
    user: '0'
    network_mode: none
    stop_grace_period: 1s
    volumes:
      - data:/named
      - .:/all:ro
      - ./my site:/site
      - ./web.conf:/web.conf:ro
      - $scratch/media:/media
      - $scratch/motd:/motd
      - /var/run/docker.sock:/docker.sock
volumes:
  data:
END
    cd "$scratch/shop"
}

create_project() {
    write_project
    mkdir 'my site' ../media
    echo relative > web.conf
    echo absolute > ../motd
    chown 33:33 web.conf ../motd
    docker compose create

    rm "$(source_of /srv)/index.html"
    for directory in "$(source_of /named)" "$(source_of /srv)" 'my site' ../media; do
        python3 "$here/populate.py" "$directory"
    done
    ln 'my site/capable' link-across-mounts
    head -c $large_bytes /dev/urandom > "$(source_of /named)/large"
}

move_in() {
    move to
    grep 'skipping web-1:/docker.sock: it is part of the system' "$scratch/log"
}

# The connection ends after three quarters of the large file. The second attempt must not send them again.
move_in_with_interruption() {
    mkdir "$scratch/cut"
    cat > "$scratch/cut/docker" << END
#!/bin/bash
[[ \$* != *--server* ]] || exec < <(stdbuf -o0 head -c $((large_bytes * 3 / 4)))
exec '$(command -v docker)' "\$@"
END
    chmod +x "$scratch/cut/docker"
    PATH=$scratch/cut:$PATH refused 'failed at volume shop_data' to

    move_in
    grep '[0-9]% .*B/s' "$scratch/log"
    sent_bytes=$(tr -d ,. < "$scratch/log" | awk '$1 == "sent" { sum += $2 } END { print sum }')
    ((0 < sent_bytes && sent_bytes < large_bytes))
}

# The second pass must notice a file that has the same size, and the same time to the second.
move_in_while_running() {
    docker compose up --detach
    echo old > 'my site/changed'
    touch -d @1000.1 'my site/changed' 'my site/deleted'
    echo y | move to
    grep 'warning: shop is running on the host' "$scratch/log"

    docker compose stop
    echo new > 'my site/changed'
    touch -d @1000.2 'my site/changed'
    rm 'my site/deleted'
    refused 'my site/changed' compare
    echo y | move to
    grep '1 to replace and 1 to delete on the cluster' "$scratch/log"
    move compare
}

run_on_cluster() {
    on_cluster compose up --detach
    # shellcheck disable=SC2016
    on_cluster compose exec -T web sh -exc '
        for directory in /named /srv /site /media "/all/my site"; do
            [ "$(stat -c "%u %g %a %h" "$directory/setuid")" = "999 70000 6751 2" ]
        done
        [ "$(cat /web.conf /motd | xargs)" = "relative absolute" ]
        [ ! -e /srv/index.html ]'

    refused 'shop is running on the cluster' to
    on_cluster compose stop
}

# Neither a wrong name, nor an empty volume, nor a missing answer costs the host any data.
keep_the_hosts_data() {
    touch 'my site/only-here' "$(source_of /srv2)/only-here"
    manifest > "$scratch/before"

    refused 'the cluster has no containers of the project shpo' from --project-name shpo
    refused 'nothing was copied' from
    grep 'shop is mounted read-only' "$scratch/log"
    manifest | diff "$scratch/before" -

    echo y | move from
    grep 'it is empty on the cluster, but has data on the host' "$scratch/log"
    test ! -e 'my site/only-here'
    rm "$(source_of /srv2)/only-here"
    echo y | move to
}

# The host loses all but the Compose file, so whatever it has afterwards has come from the cluster.
move_out_to_a_blank_host() {
    manifest > "$scratch/before"
    docker compose down --volumes
    cd "$scratch"
    rm -r shop media motd
    write_project

    echo y | move from
    manifest | diff "$scratch/before" -
    test -z "$(on_cluster ps --all --quiet --filter name=rayos-move)"
}

# An interrupted copy of the project's directory has left a link in place of a mount within that directory.
# The cluster then denies that it mounts the directory.
follow_no_link_from_the_cluster() {
    grep -v :/all: compose.yaml > inner.yaml
    on_cluster compose --file inner.yaml create
    rm inner.yaml

    mkdir "$scratch/victim"
    mv 'my site' "$scratch/aside"
    ln -s "$scratch/victim" 'my site'

    echo y | refused 'is behind the symbolic link' from
    rmdir "$scratch/victim"

    rm 'my site'
    mv "$scratch/aside" 'my site'
}

# Only the host has the files of a shared path, of a mount that the Compose file has lost, and of an inactive profile.
name_what_is_left_out() {
    mkdir "$scratch"/{films,library,old}
    cd "$scratch/films"
    touch ../library/film ../old/film
    ssh "$cluster" project shared add "$scratch/library"

    service='image: busybox:1, command: sleep 99999, network_mode: none'
    mounts="data:/data, $scratch/library:/library, /etc/localtime:/etc/localtime"
    tool="tool: {$service, profiles: [tools], volumes: [./notes:/notes]}"
    printf '%s\n' "services: {web: {$service, volumes: [$mounts, ../old:/old]}, $tool}" 'volumes: {data: }' > compose.yaml
    docker compose create
    sed -i 's|, ../old:/old||' compose.yaml

    for action in to compare; do
        refused '^    web-1:/library: it is a shared path' $action
        grep '^    web-1:/old: it is mounted only on the host' "$scratch/log"
        grep '^    service tool: it has no container on the host' "$scratch/log"
        test -z "$(grep -x -e 'no differences' -e 'copied films to the cluster' -e '    .*localtime.*' "$scratch/log")"
    done
}

import_image
on_cluster pull busybox:1
create_project
for step in "$@"; do
    $step
done
