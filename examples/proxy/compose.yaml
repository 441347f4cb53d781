# A reverse proxy with HTTPS in front of examples/shop. See docs/guide/https.md.
name: proxy

services:
  caddy:
    image: caddy:2
    ports:
      - "80:80"
      - "443:443"
    volumes:
      - ./Caddyfile:/etc/caddy/Caddyfile:ro
      - data:/data
    networks:
      - shop_default
    restart: unless-stopped

networks:
  shop_default:
    external: true

volumes:
  data:
