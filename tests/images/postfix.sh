#!/bin/sh
# Builds an image with Postfix, which relays mail only for its own subnet and the private ranges. Run it as root in an
# empty directory, where it leaves the OCI layout "oci".
set -eu
. "$(dirname "$0")/minimal.sh"
extract postfix

daemons=usr/lib/postfix/sbin
begin postfix $daemons/master $daemons/smtpd $daemons/trivial-rewrite $daemons/cleanup $daemons/anvil $daemons/postlogd
echo nobody:x:65534:65534::/:/bin/false >> root/etc/passwd
echo postdrop:x:998: >> root/etc/group
mkdir -p root/etc/postfix root/var/spool/postfix/pid
for directory in lib/postfix spool/postfix/private spool/postfix/public spool/postfix/incoming; do
    install -d -o 999 -g 999 root/var/$directory
done

cat > root/etc/postfix/main.cf <<'END'
compatibility_level = 3.6
myhostname = mail.home.test
inet_protocols = ipv4
maillog_file = /dev/stdout
alias_maps =
local_recipient_maps =
mynetworks = 127.0.0.0/8 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16
END
cat > root/etc/postfix/master.cf <<'END'
25      inet       n - n - - smtpd
rewrite unix       - - n - - trivial-rewrite
cleanup unix       n - n - 0 cleanup
anvil   unix       - - n - 1 anvil
postlog unix-dgram n - n - 1 postlogd
END
finish postfix --config.cmd /$daemons/master --config.cmd=-i --config.exposedports 25/tcp
