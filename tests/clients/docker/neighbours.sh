#!/bin/bash
# Checks what the containers of one project can do to others on DOCKER_HOST, and how mistakes are reported.
# ADDRESS is that of a node, and APPLICATIONS that of the applications. The registry has stand-in:1.
here=$(dirname "$(realpath "$0")")
. "$here/steps.sh"

# project NAME writes the standard input to the project's Compose file, as the keys of its only service, NAME-app-1.
project() {
    mkdir -p "$1"
    { printf '%s\n' services: '  app:' '    image: stand-in:1' '    stop_grace_period: 1s'; sed 's/^/    /'; } > "$1/compose.yaml"
}

compose() {
    docker compose --project-directory "$@"
}

# api CONTAINER PATH
api() {
    docker exec "$1" stand-in --get /var/run/docker.sock "$2"
}

# lacks PATTERN COMMAND...
lacks() {
    local output
    output=$("${@:2}" 2>&1) && ! grep -qE -- "$1" <<< "$output"
}

ask() {
    busybox nc -w 10 "$@"
}

step_ports() {
    project web <<END
command: web 80/tcp 7001/tcp 7100/tcp
ports: ["80:80", "8000:80", "7001-7100:7001-7100", "127.0.0.1:8001:80"]
END
    has '127.0.0.1:8001 is only for a reverse proxy' compose web up -d
    for ports in 80:80 8000:80 7001:7001 7100:7100; do
        eventually is "web ${ports#*:}" ask "$APPLICATIONS" "${ports%:*}"
    done
    exits 1 ask "$APPLICATIONS" 8001
    exits 1 ask "$APPLICATIONS" 22
    has 'HTTP/1.1' curl -si "http://$ADDRESS"

    project other <<< 'ports: ["80:80"]'
    has 'already allocated' exits 1 compose other up -d

    project host <<END
command: host 9999/tcp
network_mode: host
END
    compose host up -d
    eventually is 'web 80' docker exec host-app-1 nc 127.0.0.1 8001
    is 'web 80' docker exec host-app-1 nc localhost 80
    is 'host 9999' docker exec host-app-1 nc localhost 9999
    for name in web other host; do compose $name down; done
}

step_files() {
    project db <<END
command: db
volumes: [./init.sh:/docker-entrypoint-initdb.d/init.sh, /srv/photos:/photos]
END
    echo true > db/init.sh
    advice=$(exits 1 compose db up -d 2>&1 | sed -n 's/.*is missing; copy it: //p')
    (cd db && sh -c "$advice")
    compose db up -d
    is true docker exec db-app-1 cat /docker-entrypoint-initdb.d/init.sh

    project album <<END
command: album
volumes: [/srv/photos/2020:/photos]
END
    has 'project shared add /srv/photos *$' compose album up -d
    has 'db uses its own /projects/db/_root/srv/photos' ssh "$ADDRESS" project shared add /srv/photos
    for name in db album; do compose $name up -d --force-recreate; done
    docker exec album-app-1 sh -c 'echo beach > /photos/a.jpg'
    is beach docker exec db-app-1 cat /photos/2020/a.jpg
    has 'through the network' exits 1 docker cp db/init.sh db-app-1:/photos/
    scp -S ssh -r "$ADDRESS:/projects/shared_srv_photos/2020" .
    is beach cat 2020/a.jpg

    has 'mounted by album, db' exits 1 ssh "$ADDRESS" project shared remove /srv/photos
    # An unmount that has lost its network would take two minutes.
    for name in db album; do timeout 100 docker compose --project-directory $name down; done
    ssh "$ADDRESS" project shared remove /srv/photos
}

step_absent_server() {
    ssh "$ADDRESS" project shared add /srv/music
    project player <<END
command: player
volumes: [/srv/music/live:/music/concerts/live, /srv/music:/music, /cache]
END
    compose player up -d
    docker exec player-app-1 sh -c 'echo song > /music/a.mp3; echo encore > /music/concerts/live/b.mp3'
    is encore docker exec player-app-1 cat /music/live/b.mp3

    has 'serves /srv/music to player-app-1' exits 1 ssh "$ADDRESS" schedule scale shared_srv_music-nfs 0
    docker pause shared_srv_music-nfs-1
    eventually has 'a file server of player-app-1.* does not answer' ssh "$ADDRESS" status problems
    docker unpause shared_srv_music-nfs-1
    is song docker exec player-app-1 cat /music/a.mp3
    eventually lacks 'does not answer' ssh "$ADDRESS" status problems

    # No open file, unmount or mount that waits for the server holds up a stop. Each would take over a minute.
    # That includes the inner share, whose path leads through the outer one.
    docker exec -d player-app-1 sh -c 'while echo line; do sleep 1; done > /music/log'
    eventually has line docker exec player-app-1 cat /music/log
    docker pause shared_srv_music-nfs-1
    timeout 60 ssh "$ADDRESS" project delete player --volumes
    compose player create
    exits 124 timeout 30 docker start player-app-1
    timeout 70 ssh "$ADDRESS" project delete player --volumes
    docker unpause shared_srv_music-nfs-1
}

step_small_things() {
    ssh "$ADDRESS" date zone set Asia/Tokyo
    project small <<END
command: small 80/tcp
ports: ["8085:80"]
dns: 10.77.0.1
dns_search: example.test
extra_hosts: ["host.docker.internal:host-gateway"]
volumes: [/etc/localtime:/etc/localtime:ro, /dev/shm:/transcode]
END
    compose small up -d
    inside='docker exec small-app-1'
    is JST $inside date +%Z
    has 192.0.2.7 $inside nslookup -type=a www.example.test
    has 'search example.test' $inside cat /etc/resolv.conf
    eventually is 'small 80' $inside nc host.docker.internal 8085
    $inside ls /.dockerenv
    has 'tmpfs /transcode' $inside cat /proc/mounts
    compose small down
}

step_intruder() {
    project bank <<END
command: bank 80/tcp 81/tcp
ports: ["8081:81"]
environment: [PASSWORD=sesame]
labels: [route=bank]
END
    project intruder <<END
command: intruder
privileged: true
network_mode: host
volumes: [/var/run/docker.sock:/var/run/docker.sock]
END
    compose bank up -d
    compose intruder up -d
    inside='docker exec intruder-app-1'
    bank=$(docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' bank-app-1)

    # It reaches the published port, like any host of the LAN, and nothing else.
    eventually is 'bank 81' $inside nc "$APPLICATIONS" 8081
    exits 1 $inside nc -w 5 "$bank" 80
    has intruder-app-1 api intruder-app-1 /containers/json
    lacks bank api intruder-app-1 /containers/json
    has '404 Not Found' api intruder-app-1 /containers/bank-app-1/json
    # Its machine has no disk of another container.
    is 1 $inside sh -c 'ls /sys/class/block | grep -c vd'
    has 'sock-intruder +operator +intruder' ssh "$ADDRESS" user socket list

    # The node drops a frame that has another MAC address, or claims the node's or the applications' address.
    ping='arping -c 1 -w 3 -I eth0'
    $inside $ping 10.77.0.1
    for address in "$ADDRESS" "$APPLICATIONS"; do
        $inside ip address add "$address/32" dev eth0
        exits 1 $inside $ping -s "$address" 10.77.0.1
        $inside ip address delete "$address/32" dev eth0
    done
    $inside sh -c 'cat /sys/class/net/eth0/address > /mac; ip link set eth0 address 02:00:00:00:00:99'
    exits 1 $inside $ping 10.77.0.1
    lacks 00:00:99 bridge fdb show
    $inside sh -c 'ip link set eth0 address $(cat /mac)'

    # A view of all projects shows labels and addresses that it can reach, but no variables.
    ssh "$ADDRESS" user socket grant intruder --view
    has '"route":"bank"' api intruder-app-1 /containers/json
    lacks sesame api intruder-app-1 /containers/bank-app-1/json
    eventually is 'bank 80' $inside nc "$bank" 80
    ssh "$ADDRESS" user socket revoke intruder
    for name in bank intruder; do compose $name down; done
}

step_updater_and_viewer() {
    fill='use 1024; print filled; repeat; sleep 60'
    docker run -d --name big --shm-size 1100m --entrypoint /script stand-in:1 "$fill"
    eventually has filled docker logs big
    old=$(docker inspect -f '{{.Id}}' big)
    for name in updater viewer; do
        project $name <<END
command: $name
volumes: [/var/run/docker.sock:/var/run/docker.sock]
END
        compose $name up -d
    done
    ssh "$ADDRESS" user create bob --role operator
    ssh "$ADDRESS" user socket grant updater bob
    ssh "$ADDRESS" user socket grant viewer --view

    # A semicolon would end the command of the updater's own script.
    command=$(sed 's/;/\\u003b/g' <<< "$fill")
    body='{"Image":"stand-in:1","Entrypoint":["/script"],"Cmd":["'$command'"],"HostConfig":{"ShmSize":1153433600}}'
    updater='docker exec updater-app-1 /script'
    is 'status 204' $updater 'docker DELETE /containers/big?force=1'
    is 'status 201' $updater "docker POST /containers/create?name=big $body"
    is 'status 204' $updater 'docker POST /containers/big/start'
    lacks "$old" docker inspect -f '{{.Id}}' big
    eventually has filled docker logs big

    viewer='docker exec viewer-app-1 /script'
    is '50 of 50 streams' $viewer 'follow 50 /containers/big/logs?stdout=1&follow=1'
    is '50 of 50 streams' $viewer 'follow 50 /containers/big/stats'
    # The socket's share is 336 connections, so the first 100 are still open. The other users keep theirs.
    is '236 of 250 streams' $viewer 'follow 250 /_ping'
    is 'status 200' $updater 'docker GET /containers/big/json'

    for name in viewer updater; do compose $name down; done
    docker rm -f big
}

step_limited_user() {
    ssh "$ADDRESS" user create alice --role operator --project garden
    ssh-keygen -qN '' -t ed25519 -f alice
    ssh "$ADDRESS" user key add alice "$(cat alice.pub)"
    ssh "$ADDRESS" project shared add /mnt/nfs --from 10.77.0.1:/export
    mkdir bin
    printf '#!/bin/sh\nexec /usr/bin/ssh -F none -i %s/alice -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error "$@"\n' "$PWD" > bin/ssh
    chmod +x bin/ssh
    alice="env PATH=$PWD/bin:$PATH DOCKER_HOST=ssh://alice@$ADDRESS docker compose --project-directory garden"

    project garden <<< 'network_mode: host'
    has 'outside your limits' exits 1 $alice create
    ssh "$ADDRESS" user lan grant alice
    $alice create

    project garden <<< 'volumes: [/mnt/nfs:/media]'
    has 'outside your limits' exits 1 $alice create
    ssh "$ADDRESS" project shared grant /mnt/nfs garden
    $alice create

    project garden <<< 'volumes: [/var/run/docker.sock:/var/run/docker.sock]'
    has 'outside your limits' exits 1 $alice create
    ssh "$ADDRESS" user socket grant garden alice
    $alice create
    has 'alice could use the Docker socket' exits 1 ssh "$ADDRESS" user socket grant garden --view
    $alice down
}

run_steps "$@"
