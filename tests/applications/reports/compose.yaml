# PostgreSQL, and pgAgent, which runs the jobs that are queued in it.
x-common: &common
  image: pgagent:${VERSION:-latest}
  restart: unless-stopped

services:
  db:
    <<: *common
    command: postgres -c config_file=/etc/postgresql/postgresql.conf
    shm_size: 128mb
    ports:
      - "${DB_PORT:-5432}:5432"
    volumes:
      - db-data:/var/lib/postgresql/data
      - reports:/reports
      - ./postgresql.conf:/etc/postgresql/postgresql.conf:ro
      - /etc/localtime:/etc/localtime:ro
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -h 127.0.0.1 -t 30"]
      interval: 30s
      timeout: 1m
      start_period: 5m

  worker:
    <<: *common
    command: pgagent -f -l 1 -t 3 -r 10 host=db dbname=postgres user=postgres
    environment:
      PGPASSWORD: ${DB_PASSWORD:?set it in .env}
    volumes:
      - reports:/reports
    depends_on:
      db:
        condition: service_healthy

volumes:
  db-data:
  reports:
