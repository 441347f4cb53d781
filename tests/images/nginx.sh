#!/bin/sh
# The entry point of the nginx stand-in. Like the official one, it turns on IPv6 if the kernel has it.
set -e
if [ "$1" = nginx ] && [ -f /proc/net/if_inet6 ]; then
    echo 'server { listen [::]:80; root /usr/share/nginx/html; }' > /etc/nginx/conf.d/ipv6.conf
fi
exec "$@"
