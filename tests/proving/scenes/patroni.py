"""Patroni runs a primary and a replica of PostgreSQL, as docs/guides/patroni.md says. DNS names them."""

import re
import time

from tests.proving.scene import Scene
from tests.proving.scenes.holders import Contest

REQUIREMENTS = """
patroni==4.1.5 py-consul==1.8.0 certifi==2026.10.19.post1 charset-normalizer==3.5.3 click==8.5.1
dnspython==2.9.2 idna==3.22 prettytable==3.19.0 psutil==7.2.2 python-dateutil==4.0.0 PyYAML==6.0.5
requests==2.34.2 tzdata==2026.6 urllib3==2.8.1 wcwidth==0.9.6 ydiff==1.4.2
"""
scene = Scene(
    "patroni",
    packages=("postgresql", "python3-psycopg"),
    requirements=tuple(REQUIREMENTS.split()),
    machines=("db1", "db2"),
    needs=("holders",),
    by_name=True,
)
PRIMARY = "primary.db.service.consul"
NAMED_WITHIN_S = 2.0
PASSWORD = "PASSWORD"  # as the guide has it
AS_POSTGRES = "setpriv --reuid postgres --regid postgres --init-groups env --chdir=/ HOME=/var/lib/postgresql"
PATRONICTL = "/opt/patroni/bin/patronictl --config-file /etc/patroni.yml"
WRITE = "select pg_postmaster_start_time(), txid_current() where not pg_is_in_recovery()"
PROMOTION = re.compile(r"^\[ *([\d.]+)\].*database system is ready to accept connections", re.M)


@scene.starts
def start(mesh):
    from tests.support.manual import guides

    token = mesh.token("patroni", guides.file("patroni", "patroni.hcl"))
    settings = guides.file("patroni", "/etc/patroni.yml").replace("SECRET", token)
    patroni = "PATRONI_LOG_TRACEBACK_LEVEL=DEBUG /opt/patroni/bin/patroni /etc/patroni.yml"  # for the judge
    for host in map(mesh.machine, scene.machines):
        host.write("/etc/patroni.yml", settings.replace("db1", host.name).replace("10.0.0.11", host.address))
        host.run("chown postgres /etc/patroni.yml && systemd-tmpfiles --create postgresql-common.conf")
        mesh.start(host, "patroni", f"{AS_POSTGRES} {patroni}")
    mesh.until(lambda: not dns_names_both(mesh), "DNS names the primary and the replica", 180)
    mesh.contests.append(contest)


def dns_names_the_new_primary(mesh, new, since):
    """From PostgreSQL's own line in the journal to the first answer that has no other address."""
    from tests.proving import gauges

    def promotions():
        journal = new.run("journalctl --no-pager --boot --output=short-monotonic --unit patroni")
        return [at for at in map(float, PROMOTION.findall(journal)) if at > since]

    def answers():
        return [it.at for it in gauges.log(mesh, client) if it.at > since and it.text == new.address]

    (client,) = (it for it in scene.clients if it.name == "patroni-dns")
    promoted = mesh.until(promotions, f"PostgreSQL on {new.name} logs its promotion")[0]
    named_s = mesh.until(answers, f"{PRIMARY} names {new.name} alone", 30)[0] - promoted
    mesh.tell(f"patroni: DNS names {new.name} {named_s:.2f} s after its promotion")
    assert named_s <= NAMED_WITHIN_S, f"DNS named {new.name} only {named_s:.2f} s after its promotion"


contest = Contest(scene, moved=dns_names_the_new_primary)


@scene.checks
def dns_names_both(mesh):
    named = [mesh.resolve(it) for it in (PRIMARY, "replica.db.service.consul")]
    addresses = [[mesh.machine(it).address] for it in scene.machines]
    holders = [it.address for it in contest.holders(mesh)] or named[0]
    if sorted(named) != sorted(addresses) or named[0] != holders:
        return [f"DNS names {named} as the primary and the replica"]
    members = mesh.front.run(f"curl -sSf --max-time 20 {named[0][0]}:8008/patroni")
    return [] if '"streaming"' in members else [f"no replica follows the primary: {members}"]


@scene.step("patroni", kept=True, until_whole=True)
def switch_over(mesh):
    old, new = contest.holder_and_other(mesh)
    since = time.monotonic()
    old.run(f"{PATRONICTL} switchover --candidate {new.name} --force")
    mesh.tell(f"patroni: {new.name} takes over after {contest.first(mesh, new, 'holds', since):.1f} s")
    dns_names_the_new_primary(mesh, new, since)


@scene.witness
def postgresql_takes_writes(log):
    """Only a primary hands out transaction ids."""
    import psycopg

    try:
        with psycopg.connect(f"postgresql://postgres:{PASSWORD}@127.0.0.1", autocommit=True) as database:
            while log.goes_on(0.2):
                if row := database.execute(WRITE).fetchone():
                    log.holds(row[0])
                else:
                    log.waits()
    except psycopg.OperationalError:
        log.waits()
        log.goes_on(0.2)


@scene.client(steady=True)
def patroni_dns(log):
    """Asks its agent. While a server fails, there may be no answer, but no wrong one."""
    import dns.exception
    import dns.message
    import dns.query
    import dns.rcode

    while log.goes_on(0.1):
        try:
            answer = dns.query.udp(dns.message.make_query(PRIMARY, "A"), "127.0.0.1", timeout=1, port=8600)
        except dns.exception.Timeout:
            log.write("miss", "no answer")
            continue
        addresses = [it.address for records in answer.answer for it in records]
        if answer.rcode() == dns.rcode.SERVFAIL:
            log.write("miss", "SERVFAIL")
        elif len(addresses) == 1:
            log.write("call", *addresses)
        else:
            log.write("failure", f"{PRIMARY} names {addresses}")


@scene.client(steady=True)
def patroni_writes(log):
    """Finds the primary through the machine's resolver."""
    import psycopg

    while log.goes_on(1):
        try:
            with psycopg.connect(
                f"postgresql://postgres:{PASSWORD}@{PRIMARY}?connect_timeout=10"
            ) as database:
                log.connected()
                log.answered(database.execute("select txid_current() > 0").fetchone(), (True,))
        except psycopg.OperationalError as error:
            if "Temporary failure in name resolution" not in str(error):
                raise
            log.write("miss", str(error))
