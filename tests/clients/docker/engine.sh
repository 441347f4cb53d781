# Makes the bash script that includes it a Docker host, with a real engine and rayos-move. It must run as root.
#
# It takes the script's first two arguments: the directory with the unpacked packages of the engine, and the file rayos-move.
# DOCKER_HOST names the cluster.
set -euxo pipefail
exec < /dev/null

# In these namespaces, the engine has its default socket, and ends with this script.
if [ $$ != 1 ]; then
    exec unshare --mount --pid --fork --kill-child --mount-proc "$0" "$@"
fi

engine=$1
rayos_move=$2
shift 2
cluster=$DOCKER_HOST
unset DOCKER_HOST
scratch=$(mktemp -d)
trap clean_up EXIT

clean_up() {
    kill -KILL -1 || true
    umount --lazy "$scratch/engine" || true
    rm -rf "$scratch" || true
}

on_cluster() {
    docker --host "$cluster" "$@"
}

# move ACTION [OPTION...] leaves its output in the file $scratch/log.
move() {
    env -u SUDO_USER "$scratch/rayos-move" "$1" "$cluster" "${@:2}" 2>&1 | tee "$scratch/log"
}

start_engine() {
    # The engine must not meet the socket or the settings of another one on this machine.
    mkdir -p /etc/docker
    mount -t tmpfs tmpfs /etc/docker
    mount -t tmpfs tmpfs /run

    PATH=$engine/usr/sbin:$engine/usr/bin:$PATH unshare --net dockerd --data-root "$scratch/engine" \
        --storage-driver vfs --bridge none --iptables=false > "$scratch/engine.log" 2>&1 &
    timeout 120 sh -c 'until docker version > /dev/null 2>&1; do sleep 0.2; done' || {
        cat "$scratch/engine.log"
        exit 1
    }
}

install "$rayos_move" "$scratch/rayos-move"
start_engine
