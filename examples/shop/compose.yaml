# A web application with a database and a worker. It runs on RayOS and on Docker alike. See docs/guide/deploy.md.
name: shop

services:
  web:
    image: python:3.11-slim
    command: python -u /app/web.py
    environment:
      DB_HOST: db
      DB_PASSWORD: ${DB_PASSWORD}
    ports:
      - "3000:3000"
    volumes:
      - ./app:/app:ro
      - invoices:/invoices:ro
    depends_on:
      - db
    init: true
    restart: unless-stopped

  worker:
    image: python:3.11-slim
    command: python -u /app/worker.py
    environment:
      DB_HOST: db
      DB_PASSWORD: ${DB_PASSWORD}
    volumes:
      - ./app:/app:ro
      - invoices:/invoices
    depends_on:
      - db
    init: true
    restart: unless-stopped

  db:
    image: redis:7.0
    command: redis-server --appendonly yes --appendfsync always --requirepass ${DB_PASSWORD}
    volumes:
      - db:/data
    restart: unless-stopped

volumes:
  db:
  invoices:
