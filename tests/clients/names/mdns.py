"""python-zeroconf on the address in the first argument: holds `rayos.local`, and looks up the node's next name."""
import socket
import sys
import threading

from zeroconf import ServiceInfo, Zeroconf

KIND = "_http._tcp.local."
zeroconf = Zeroconf(interfaces=[sys.argv[1]])
own = ServiceInfo(KIND, f"My page.{KIND}", 80, addresses=[socket.inet_aton(sys.argv[1])], server="rayos.local.")
zeroconf.register_service(own)
print("registered", flush=True)
wanted = ServiceInfo(KIND, f"other.{KIND}", 80, server="rayos-2.local.")
while not wanted.parsed_addresses():
    wanted.request(zeroconf, 300)
    # It does not answer probes for its host name, so it announces the name again.
    zeroconf.update_service(own)
print("found", *wanted.parsed_addresses(), flush=True)
threading.Event().wait()
