"""Finds a media server by SSDP, and prints the contents of each file with this name: dlna.py LOCAL_ADDRESS NAME"""

import socket
import sys
import urllib.parse
import urllib.request
from xml.etree import ElementTree

SERVICE = "urn:schemas-upnp-org:service:ContentDirectory:1"
GROUP = ("239.255.255.250", 1900)


def discover(local_address):
    client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    client.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(local_address))
    client.settimeout(5)
    search = f'M-SEARCH * HTTP/1.1\r\nHOST: {GROUP[0]}:{GROUP[1]}\r\nMAN: "ssdp:discover"\r\nMX: 1\r\nST: {SERVICE}\r\n\r\n'
    client.sendto(search.encode(), GROUP)
    lines = client.recv(2048).decode().splitlines()
    return next(it.split(":", 1)[1].strip() for it in lines if it.lower().startswith("location:"))


def fetch(request):
    return urllib.request.urlopen(request, timeout=60).read()


def browse(control, parent):
    body = (
        '<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body>'
        f'<u:Browse xmlns:u="{SERVICE}"><ObjectID>{parent}</ObjectID><BrowseFlag>BrowseDirectChildren</BrowseFlag>'
        "</u:Browse></s:Body></s:Envelope>"
    )
    answer = fetch(urllib.request.Request(control, body.encode(), {"SOAPACTION": f'"{SERVICE}#Browse"'}))
    entries = ElementTree.fromstring(ElementTree.fromstring(answer).findtext(".//Result"))
    for folder in entries.findall("{*}container"):
        yield from browse(control, folder.get("id"))
    yield from (it.text for it in entries.findall("{*}item/{*}res"))


location = discover(sys.argv[1])
services = ElementTree.fromstring(fetch(location)).iterfind(".//{*}service")
path = next(it.findtext("{*}controlURL") for it in services if it.findtext("{*}serviceType") == SERVICE)
for url in browse(urllib.parse.urljoin(location, path), "0"):
    if url.endswith("/" + sys.argv[2]):
        print(fetch(url).decode().strip())
