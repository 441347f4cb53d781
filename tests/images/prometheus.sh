#!/bin/sh
# Builds a stand-in for prom/prometheus from the host's Prometheus, with the stock image's paths, user and command. Run it
# as root in an empty directory, where it leaves the OCI layout "oci". Its argument is "debian" of applications.sh.
set -eu
program=$(command -v prometheus)
install -D "$program" root/bin/prometheus
install "$(find "$1" -path '*/bin/busybox')" root/bin
for library in $(ldd "$program" | grep -o '/[^ ]*'); do
    install -D "$library" "root$library"
done
install -D -m 644 /dev/null root/etc/prometheus/prometheus.yml
install -d -o 65534 -g 65534 root/prometheus
echo nobody:x:65534:65534::/:/bin/false > root/etc/passwd
echo nobody:x:65534: > root/etc/group
tar -C root --numeric-owner -cf layer.tar .

image=oci:prom/prometheus
umoci init --layout oci
umoci new --image $image
umoci raw add-layer --image $image layer.tar
umoci config --image $image --config.user nobody --config.workingdir /prometheus --config.volume /prometheus \
    --config.exposedports 9090/tcp --config.entrypoint /bin/prometheus \
    --config.cmd=--config.file=/etc/prometheus/prometheus.yml --config.cmd=--storage.tsdb.path=/prometheus
rm -rf --one-file-system root layer.tar
