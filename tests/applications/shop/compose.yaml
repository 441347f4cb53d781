# Stands in for examples/shop in the test of the README's first commands. It needs only BusyBox.
services:
  web:
    image: busybox:1
    command: httpd -f -p 3000 -h /app
    ports:
      - "3000:3000"
    volumes:
      - ./app:/app:ro
      - orders:/srv
    restart: unless-stopped

volumes:
  orders:
