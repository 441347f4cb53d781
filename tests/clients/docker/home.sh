#!/bin/bash
# Deploys the projects of tests/applications/home to DOCKER_HOST, and uses each from the LAN: home.sh STEP...
# ADDRESS is that of the cluster, and APPLICATIONS that of its applications. DEBIAN has the packages of
# tests/images/home.sh, and tests/clients/nas.sh must be running.
here=$(dirname "$(realpath "$0")")
. "$here/steps.sh"
host=10.77.0.1
# These keys are only for this test.
export SERVER_KEY=SCMYqz1Cz5GVPkRbCjzz0Fbz7vlPH6fC6mWGF+JBp0g=
client_key=4Kx8m3hJ0u6dQy1n2Zr9vB7cT5sW8eA1fG3hJ5kL7mo=

wg() {
    chroot "$DEBIAN" wg "$@"
}

up() {
    for project; do
        docker compose --project-directory "$here/../../applications/home/$project" up -d
    done
}

step_deploy_proxy() {
    up wiki proxy
    ssh "$ADDRESS" user socket grant proxy --view
}

step_deploy_dhcp() {
    up dhcp
}

step_deploy_media() {
    ssh "$ADDRESS" project shared add /mnt/media
    ssh "$ADDRESS" project shared add /mnt/nfs --from $host:/export
    ssh "$ADDRESS" project shared add /mnt/cifs --from //$host/media --options username=root,password=sesame
    up downloads media
}

step_deploy_vpn() {
    CLIENT_PUBLIC_KEY=$(wg pubkey <<< $client_key) up vpn
}

step_proxy() {
    for url in http://wiki.home.arpa:80 https://wiki.home.arpa:443; do
        eventually is 'the wiki' curl -fsk -m 20 --resolve "${url#*//}:$APPLICATIONS" $url
    done
}

step_dhcp() {
    # The lab's own server ignores this client.
    ip link add laptop address 02:00:00:00:00:01 type veth peer laptop-port
    trap 'ip link delete laptop' EXIT
    ip link set laptop-port master bridge0 up
    ip link set laptop up
    eventually has 'lease of 10.77.0.200 obtained from 10.77.0.53' busybox udhcpc -qn -i laptop -s /bin/true

    eventually is $host dig +short @10.77.0.53 nas.home.arpa
    eventually has 'at 10.77.0.53' docker ps --filter name=dhcp
}

step_media() {
    song=$RANDOM.mp3
    for place in cluster/music nfs cifs; do
        eventually docker exec downloads-rclone-1 sh -c "echo song on $place > /library/$place/$song"
    done

    expected=$(printf 'song on %s\n' cifs cluster/music nfs)
    eventually is "$expected" python3 "$here/../dlna.py" $host "$song"
    eventually is "$expected" docker exec downloads-rclone-1 sh -c "cd /tmp; cat cifs/$song cluster/music/$song nfs/$song"
    has fuse.rclone docker exec downloads-rclone-1 cat /proc/mounts
    has Read-only exits 1 docker exec media-dlna-1 touch /media/cluster/new
}

step_vpn() {
    "$DEBIAN/usr/bin/wireguard-go" -f phone &
    eventually test -S /run/wireguard/phone.sock
    "$DEBIAN/usr/bin/wg" set phone private-key <(echo $client_key) \
        peer "$(wg pubkey <<< $SERVER_KEY)" endpoint "$APPLICATIONS:51820" allowed-ips 0.0.0.0/0
    ip address add 192.168.9.2/24 dev phone
    ip link set phone up
    ip route add 192.168.42.0/24 dev phone
    eventually is 'notes 80' busybox nc -w 20 192.168.42.3 80
}

run_steps "$@"
