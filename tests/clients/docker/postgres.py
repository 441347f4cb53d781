"""Starts PostgreSQL on DOCKER_HOST with Testcontainers, and queries it."""

from pg8000.native import Connection
from testcontainers.community.postgres import PostgresContainer
from testcontainers.core.config import testcontainers_config

testcontainers_config.ryuk_disabled = True
testcontainers_config.max_tries = 600

with PostgresContainer(username="alice", password="sesame", dbname="shop", docker_client_kw={"timeout": 600}) as postgres:
    host = postgres.get_container_host_ip()
    port = int(postgres.get_exposed_port(5432))
    with Connection("alice", host=host, port=port, password="sesame", database="shop", timeout=600) as database:
        database.run("create table orders as select generate_series(1, 100) n")
        rows = database.run("select current_user, sum(n) from orders")
    assert rows == [["alice", 5050]], rows
print(f"PostgreSQL answered at {host}:{port}")
