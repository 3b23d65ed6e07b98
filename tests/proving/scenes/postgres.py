"""PostgreSQL under `weft run`: a pool, a LISTEN, and COPY in both directions, also into a slow pipe."""

import hashlib
import random

from tests.proving.scene import Scene

scene = Scene("postgres", 5432, packages=("postgresql", "python3-psycopg", "python3-psycopg-pool"))
BIN = "/usr/lib/postgresql/15/bin"
DATABASE = f"postgresql://shop:secret@127.0.0.1:{scene.port}/postgres"
PSQL = (f"{BIN}/psql", "--quiet", "--set=ON_ERROR_STOP=1", DATABASE)
ROWS = 64_000  # of 1 KB: more than all buffers on the way hold


@scene.starts
def start(mesh):
    mesh.back.run("install -d -o postgres /run/postgresql")
    server = f"env --chdir=/ {BIN}/postgres -D /etc/postgresql/15/main"
    mesh.run(scene, server, "--user postgres --stop-signal INT --stop-timeout 60")
    local = f"runuser -u postgres -- env --chdir=/ {BIN}/psql --quiet"
    schema = "create user shop superuser password 'secret'; create sequence ticks"
    mesh.until(lambda: mesh.back.run(f'{local} -c "{schema}" && echo made'), "PostgreSQL answers")
    mesh.back.write("/srv/ticks.sql", "select pg_notify('ticks', nextval('ticks')::text) \\watch 1\n", 0o644)
    mesh.start(mesh.back, "postgres-ticks", f"{local} --output /dev/null --file /srv/ticks.sql")


@scene.finishes
def stop(mesh):
    """A session is open, so SIGTERM would make PostgreSQL wait for ever."""
    mesh.back.run("systemctl stop postgres", timeout_s=120)
    state = mesh.back.run(f"{BIN}/pg_controldata /var/lib/postgresql/15/main | grep 'cluster state'")
    assert state.endswith(" shut down\n"), state
    assert mesh.back.run("systemctl show --value -p Result postgres") == "success\n"


@scene.step("postgres", for_s=20, kept=True, compared=True)
def restart_postgres(mesh):
    stop(mesh)
    mesh.back.run("systemctl start postgres")
    mesh.until(lambda: mesh.is_passing(scene.name), "PostgreSQL is healthy")


@scene.client(keeps=True, opaque=True)
def postgres_pool(log):
    import psycopg
    from psycopg_pool import ConnectionPool

    class Logged(psycopg.Connection):
        """The pool connects and retries in silence."""

        @classmethod
        def connect(cls, *address, **options):
            try:
                connection = super().connect(*address, **options)
            except psycopg.Error as error:
                log.failed(error)
                raise
            log.connected()
            return connection

    with ConnectionPool(DATABASE, connection_class=Logged, min_size=1, max_lifetime=float("inf")) as pool:
        while log.goes_on(random.uniform(0, 1)):
            sent = random.randbytes(random.randrange(20_000))
            with pool.connection() as connection:
                (got,) = connection.execute("select %s::bytea", [sent]).fetchone()
            log.answered(got, sent)


@scene.client(keeps=True, opaque=True)
def postgres_listen(log):
    import psycopg

    with psycopg.connect(DATABASE, autocommit=True) as connection:
        log.connected()
        connection.execute("listen ticks")
        log.follow(int(it.payload) for it in connection.notifies())


@scene.client()
def postgres_copy(log):
    rows = b"".join(b"%d\t%x\n" % (n, random.getrandbits(400)) for n in range(random.randrange(1, 5000)))
    script = (
        "create temp table t (n int, x text)",
        "copy t from stdin",
        "copy (table t order by n) to stdout",
    )
    log.answered(log.run(*PSQL, *(f"--command={it}" for it in script), stdin=rows), rows)
    log.goes_on(5)


@scene.client(pauses=True)
def postgres_slow_copy(log):
    query = f"copy (select lpad(n::text, 999, 'x') from generate_series(1, {ROWS}) n) to stdout"
    right = hashlib.sha256(b"".join(str(n + 1).rjust(999, "x").encode() + b"\n" for n in range(ROWS)))
    log.answered(log.run_into_slow_pipe(*PSQL, f"--command={query}"), right.hexdigest())
