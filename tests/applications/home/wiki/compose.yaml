# A web application without a published port.
services:
  wiki:
    image: stand-in:1
    restart: unless-stopped
    entrypoint: sh -c 'echo the wiki > /tmp/index.html; exec httpd -f -p 8080 -h /tmp'
    labels:
      traefik.enable: "true"
      traefik.http.routers.wiki.rule: Host(`wiki.home.arpa`)
      traefik.http.services.wiki.loadbalancer.server.port: "8080"
