"""python-zeroconf on the address in the first argument: holds `rayos.local`, then looks up the node's other name."""
import socket
import sys
import threading

from zeroconf import ServiceInfo, Zeroconf

zeroconf = Zeroconf(interfaces=[sys.argv[1]])
own = [socket.inet_aton(sys.argv[1])]
zeroconf.register_service(ServiceInfo("_http._tcp.local.", "My page._http._tcp.local.", 80, addresses=own, server="rayos.local."))
print("registered", flush=True)
while True:
    wanted = ServiceInfo("_http._tcp.local.", "other._http._tcp.local.", 80, server="rayos-2.local.")
    wanted.request(zeroconf, 1000)
    if wanted.parsed_addresses():
        print("found", *wanted.parsed_addresses(), flush=True)
        threading.Event().wait()
