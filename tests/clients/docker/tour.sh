#!/bin/bash
# Tries the everyday commands of docker and Compose on DOCKER_HOST, and lists the steps that fail: tour.sh [STEP...]
# Each step creates what it needs. ADDRESS has the published ports, and STEP_SECONDS limits a step.
# PRIVATE_REGISTRY has busybox:1 for alice:sesame, and WEB_WASM is the absolute path of the compiled examples/web.rs.
here=$(dirname "$(realpath "$0")")
export COMPOSE_FILE=$here/compose.yaml
own='--label tour --memory 64M --stop-timeout 1'
. "$here/steps.sh"

state() {
    docker inspect -f '{{.State.Status}} {{.State.ExitCode}}' "$1"
}

# Steps that only look at a running container share one.
need_box() {
    is 'running 0' state tour-box || docker run -d $own --name tour-box -p 80 busybox httpd -f -h /etc
}

step_system() {
    is linux docker version -f '{{.Server.Os}}'
    has 'API version' docker version
    has 'Containers: [0-9]' docker info
    has 'Local Volumes' docker system df
}

step_pull() {
    docker rmi -f hello-world
    has 'Pull complete|Already exists' docker pull hello-world
    has 'up to date' docker pull hello-world
    has hello-world docker images
    exits 1 docker pull busybox:missing
}

step_login() {
    image=$PRIVATE_REGISTRY/busybox:1
    has incorrect exits 1 docker login -u alice -p wrong "$PRIVATE_REGISTRY"
    docker login -u alice -p sesame "$PRIVATE_REGISTRY"
    docker pull "$image"
    docker logout "$PRIVATE_REGISTRY"
    has 'docker login' exits 1 docker pull "$image"
    docker rmi "$image"
}

step_images() {
    docker pull busybox
    docker tag busybox tour-image:1
    docker history tour-image:1
    docker save -o image.tar tour-image:1
    has Untagged docker rmi tour-image:1
    exits 1 docker image inspect tour-image:1
    has 'Loaded image: tour-image:1' docker load < image.tar
    is loaded docker run --rm $own tour-image:1 echo loaded
    docker rmi tour-image:1
    docker image prune -f --filter label=tour
}

step_refusals() {
    echo 'FROM busybox' > Dockerfile
    has 'save .*docker load' exits 1 docker build .
    has 'no device of the node' exits 125 docker run $own --device /dev/dri busybox true
    has 'WARNING.*(scp|docker cp)' docker create $own -v /tour-missing:/mnt busybox
}

step_run() {
    exits 7 docker run --rm $own --name tour-run -e A=b -w /tmp busybox sh -c 'echo $A $PWD; echo c >&2; exit 7' > out 2> errors
    is 'b /tmp' cat out
    is c tail -1 errors
    exits 1 docker inspect tour-run
    exits 127 docker run --rm $own busybox missing
}

step_life_cycle() {
    docker create $own --name tour-life busybox sh -c 'trap "exit 5" TERM; echo >> /runs; wc -l /runs; sleep 9999 & wait'
    is 'created 0' state tour-life
    docker start tour-life
    eventually has '1 /runs' docker logs tour-life
    docker pause tour-life
    has 'Paused.*tour-life' docker ps
    docker unpause tour-life
    docker stop -t 60 tour-life
    has 'Exited \(5\).*tour-life' docker ps -a
    docker start tour-life
    eventually has '2 /runs' docker logs tour-life
    docker restart tour-life
    eventually has '3 /runs' docker logs tour-life
    exits 1 docker rm tour-life
    is 137 docker wait tour-life &
    docker kill tour-life
    wait $!
    docker rename tour-life tour-ended
    docker rm tour-ended
}

step_logs_and_attach() {
    docker run -di $own --name tour-talk busybox sh -c 'echo ready; read word; echo got $word; exit 4'
    docker logs -f tour-talk > log &
    eventually is ready cat log
    # The end of the input would detach the client.
    mkfifo input
    exec 3<> input
    echo it >&3
    is 'got it' exits 4 docker attach tour-talk <&3
    wait $!
    is $'ready\ngot it' cat log
    has '^20.*Z got it' docker logs -t --tail 1 tour-talk
}

step_exec() {
    need_box
    is 'b /tmp nobody' docker exec -e A=b -w /tmp -u nobody tour-box sh -c 'echo $A $PWD $(whoami)'
    exits 9 docker exec tour-box sh -c 'exit 9'
    docker exec -d tour-box touch /detached
    eventually docker exec tour-box ls /detached
}

step_terminals() {
    need_box
    python3 "$here/terminal.py" docker exec -it tour-box sh
    python3 "$here/terminal.py" docker run --rm -it $own busybox sh
}

step_large_streams() {
    need_box
    head -c 5M /dev/urandom > in
    docker exec -i tour-box cat < in | cmp in
    docker run --rm -i $own busybox cat < in | cmp in
}

step_cp() {
    need_box
    docker create $own --name tour-idle busybox
    mkdir -p tree/sub
    head -c 1M /dev/urandom > tree/sub/file
    ln -s sub/file tree/link
    for name in tour-box tour-idle; do
        docker cp tree $name:/tmp
        docker cp $name:/tmp/tree $name
        diff -r --no-dereference tree $name
    done
    has "$(md5sum < tree/link | cut -c-32)" docker exec tour-box md5sum /tmp/tree/link
    exits 1 docker cp tour-box:/missing .
    has 'docker exec' exits 1 docker cp tree tour-box:/dev/shm
    docker start tour-idle
    has failover docker logs tour-idle
}

step_binds() {
    mkdir 'my files'
    echo copied > 'my files/a'
    docker run $own --name tour-bind -v "$PWD/my files/a:/a:ro" busybox cat /a 2> warning || true
    eval "$(grep -o 'docker cp .*' warning)"
    is copied docker start -a tour-bind
    # A copy decides whether a missing source becomes a file or a directory.
    docker create $own --name tour-filled --read-only -v "$PWD/b:/new/b:ro" -v "$PWD/c:/c" -v "$PWD/d:/d" busybox cat /new/b /c/a /d/a
    docker cp 'my files/a' tour-filled:/new/b
    docker cp 'my files/.' tour-filled:/c
    docker cp 'my files/a' tour-filled:/d/
    is $'copied\ncopied\ncopied' docker start -a tour-filled
    is $'copied\ncopied\ncopied' docker run --rm $own -v "$PWD:/all" -w /all busybox cat b c/a d/a
}

step_crash_loop() {
    docker run -d $own --name tour-crash --restart always --health-cmd false --health-start-period 1h busybox false
    eventually is unhealthy docker inspect -f '{{.State.Health.Status}}' tour-crash
    docker rm -f tour-crash
}

step_top_and_stats() {
    need_box
    has 'httpd -f' docker top tour-box
    has 'tour-box.*iB / 64MiB' docker stats --no-stream tour-box
}

step_port() {
    need_box
    port=$(docker port tour-box 80 | sed -n '1s/.*://p')
    has ":$port->80/tcp" docker ps
    has nobody curl -fsS -m 30 --retry 5 --retry-all-errors "${ADDRESS:-127.0.0.1}:$port/passwd"
}

step_events() {
    id=$(docker create --rm $own busybox true)
    docker events --since 1 --filter "container=$id" --format '{{.Action}}' > events &
    eventually has create cat events
    docker start "$id"
    eventually has destroy cat events
    has 'create.*start.*die.*destroy' xargs < events
}

step_volumes() {
    docker volume create --label tour=volumes tour-kept
    docker run $own --name tour-writer -v tour-kept:/mnt busybox sh -c 'echo kept > /mnt/file'
    has 'in use' exits 1 docker volume rm tour-kept
    docker rm tour-writer
    is kept docker run --rm $own -v tour-kept:/mnt:ro busybox cat /mnt/file
    is tour-kept docker volume ls -q --filter label=tour=volumes
    docker volume rm tour-kept
    exits 1 docker volume inspect tour-kept
}

step_networks() {
    need_box
    docker network create --label tour tour-net
    docker network connect --alias server tour-net tour-box
    has tour-box docker network inspect tour-net
    docker run -d $own --name tour-client --network tour-net busybox sleep 9999
    has nobody docker exec tour-client wget -qO- server/passwd
    docker network disconnect tour-net tour-box
    eventually has wget: exits 1 docker exec tour-client wget -qO- server/passwd
    docker rm -f tour-client
    docker network rm tour-net
}

step_prune() {
    for age in old new; do
        docker create $own --label tour-age=$age --name tour-$age busybox
        docker volume create --label tour --label tour-age=$age tour-$age
        docker network create --label tour --label tour-age=$age tour-$age
    done
    docker container prune -f --filter label=tour-age=old
    docker volume prune -af --filter label=tour-age=old
    docker network prune -f --filter label=tour-age=old
    is tour-new docker ps -a --filter label=tour-age --format '{{.Names}}'
    is tour-new docker volume ls -q --filter label=tour-age
    is tour-new docker network ls --filter label=tour-age --format '{{.Name}}'
}

step_compose_up() {
    docker compose pull
    docker compose up -d --wait
    has 'tour-web-1.*\(healthy' docker compose ps
    has 'tour +running' docker compose ls
    has 'web-1 +\| serving' docker compose logs
    has ':[0-9]+' docker compose port web 80
    is 'hello from a config' docker compose exec -T web cat /www/index.html
    id=$(docker compose ps -q)
    docker compose up -d
    is "$id" docker compose ps -q
}

step_compose_exec_and_restart() {
    docker compose up -d --wait
    python3 "$here/terminal.py" docker compose exec web sh
    docker compose restart
    eventually is $'serving\nserving' docker compose logs --no-log-prefix web
}

step_compose_run() {
    has 'hello from a config' exits 3 docker compose run --rm -T job
}

step_compose_scale() {
    docker compose up -d --wait --scale web=3
    is 'hello from a config' docker compose exec -T --index 3 web wget -qO- tour-web-2
    docker compose up -d --scale web=1
    is tour-web-1 docker compose ps -a --format '{{.Name}}' web
}

step_compose_foreground() {
    has 'job-1 +\| hello from a config' exits 3 docker compose --profile jobs up --exit-code-from job
    is '' docker compose ps -q
}

step_compose_down() {
    docker compose --profile jobs create
    docker compose --profile jobs down -v --remove-orphans
    for list in 'ps -a' 'volume ls' 'network ls'; do
        is '' docker $list -q --filter label=com.docker.compose.project=tour
    done
}

step_webassembly() {
    # The archive of an image that is built FROM scratch.
    cp "$WEB_WASM" web.wasm
    tar -cf layer.tar web.wasm
    printf '{"os":"wasi","architecture":"wasm","config":{"Entrypoint":["/web.wasm"]},"rootfs":{"diff_ids":["sha256:%.64s"]}}' \
        "$(sha256sum layer.tar)" > config
    config=$(sha256sum config | cut -c-64).json
    mv config "$config"
    printf '[{"Config":"%s","Layers":["layer.tar"],"RepoTags":["hello:latest"]}]' "$config" > manifest.json
    tar -c layer.tar "$config" manifest.json | docker load
    has 'hello from Rust' docker run --rm --label tour hello
    # Another container may have the file's own port.
    sed 's/16000:80/80/' "$here/../../../examples/hello/compose.yaml" > compose.yaml
    export COMPOSE_FILE=compose.yaml COMPOSE_PROJECT_NAME=tour
    docker compose up -d --wait
    docker compose restart
    port=$(docker compose port page 80 | sed 's/.*://')
    has 'hello from Rust' curl -fsS -m 30 --retry 5 --retry-all-errors "${ADDRESS:-127.0.0.1}:$port"
    docker compose down --rmi all
    exits 1 docker image inspect hello
}

step_clean() {
    docker ps -aq --filter label=tour | xargs -r docker rm -fv
    docker volume prune -af --filter label=tour
    docker network prune -f --filter label=tour
    docker compose --profile jobs down -v --remove-orphans
}

run_steps "$@"
