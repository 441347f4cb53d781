//! PostgreSQL on a distributed volume: killed, restored and extracted.
//!
//! The clients run on the host, which leaves the emulator to the server.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use rayos_tests::poll;
use xtask::deadline::Deadline;
use xtask::process::{self, KillOnDrop};
use xtask::workspace::{self, TempDir};

use super::{RegistrySite, WITHIN, shell};

const NODES: [u8; 3] = [1, 2, 3];
const KILLS: u32 = 20;
/// With this many, one is nearly always in a commit.
const WRITERS: usize = 4;
/// The load is under way when it has committed this many rows.
const ROWS_MIN: usize = 40;

const COMPOSE: &str = "services:
  db:
    image: pgbench:1
    volumes: [db:/var/lib/postgresql/data]
    ports: ['5432:5432']
    mem_limit: 256M
    restart: on-failure
volumes:
  db:
";

/// Makes psql insert rows until its connection breaks, and print each once it is committed.
const INSERT_FOREVER: &str =
    "insert into t values (gen_random_uuid()) returning id \\watch 0.001\n";

/// Every transaction of pgbench adds the same amount to these four sums.
const DISTINCT_SUMS: &str = "select sum(abalance) from pgbench_accounts
    union select sum(tbalance) from pgbench_tellers
    union select sum(bbalance) from pgbench_branches
    union select sum(delta) from pgbench_history";

/// Replays the journal of the file `image`, requires that nothing else needs repair, and copies out the database.
const UNPACK_IMAGE: &str = "PATH=$PATH:/sbin
    e2fsck -p -E journal_only image || [ $? = 1 ]
    e2fsck -fn image
    debugfs -R 'rdump /data .' image
    rm data/postmaster.pid
    chown -R nobody .";

/// Runs the image's own client programs against the port of a node or of the host.
struct PostgresClient {
    root: PathBuf,
    port: u16,
}

impl PostgresClient {
    /// Waits until the database answers through `node`, which also gets the site's further commands.
    fn connect(site: &mut RegistrySite, node: u8) -> Result<Self> {
        site.nodes.at = node;
        site.database_node()?;
        let client = Self {
            root: xtask::registry::pgbench_root()?,
            port: site.nodes.cluster.forward_port(node, 5432)?,
        };
        let answer = poll::rarely_until("PostgreSQL", WITHIN, || Ok(client.query("select 1").ok()));
        answer.with_context(|| format!("{:?}", site.nodes.run("schedule logs shop-db")))?;
        Ok(client)
    }

    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = process::bound_command(Path::new("chroot"));
        command
            .arg(&self.root)
            .arg(format!("/usr/pgbin/{program}"))
            .args(arguments)
            .env("PGHOST", "127.0.0.1")
            .env("PGPORT", self.port.to_string())
            .env("PGUSER", "postgres")
            .env("PGCONNECT_TIMEOUT", "120");
        command
    }

    fn query(&self, sql: &str) -> Result<String> {
        process::checked_output(&mut self.command("psql", &["-qAtc", sql]), WITHIN)
    }

    fn transaction_count(&self) -> Result<usize> {
        let count = self.query("select count(*) from pgbench_history")?;
        Ok(count.trim().parse()?)
    }

    /// Reads all tables and indexes, which also verifies their checksums.
    fn amcheck(&self) -> Result<()> {
        ensure!(self.query("show data_checksums")?.trim() == "on");
        let mut command = self.command("pg_amcheck", &["--heapallindexed"]);
        process::checked_output(&mut command, 3 * WITHIN).map(drop)
    }

    /// Checks a database that pgbench has written to.
    fn check_balances(&self, transaction_counts: Range<usize>) -> Result<()> {
        // A volume that is made anew from the image would be consistent too, but has no transactions.
        let count = self.transaction_count()?;
        ensure!(
            transaction_counts.contains(&count),
            "{count} transactions instead of {transaction_counts:?}"
        );
        let sums = self.query(DISTINCT_SUMS)?;
        ensure!(sums.lines().count() == 1, "the balances differ: {sums}");
        self.amcheck()
    }

    /// Inserts rows until `kill` has broken the connections, and returns those that were acknowledged.
    fn insert_until(&self, kill: impl FnOnce() -> Result<()>) -> Result<BTreeSet<String>> {
        let scratch = TempDir::new()?;
        let input = scratch.path().join("input");
        let output = scratch.path().join("output");
        fs::write(&input, INSERT_FOREVER)?;
        let mut writers = Vec::new();
        for _ in 0..WRITERS {
            let mut command = self.command("psql", &["-qAt"]);
            command.stdin(File::open(&input)?);
            command.stdout(File::options().create(true).append(true).open(&output)?);
            writers.push(process::spawn_long_lived(command)?);
        }
        let acknowledged = || anyhow::Ok(row_ids(&fs::read_to_string(&output)?));
        poll::until("commits", WITHIN, || {
            Ok((acknowledged()?.len() >= ROWS_MIN).then_some(()))
        })?;
        kill()?;
        for writer in &mut writers {
            process::wait(&mut writer.0, Deadline::after(WITHIN))?.context("psql still runs")?;
        }
        acknowledged()
    }
}

fn row_ids(output: &str) -> BTreeSet<String> {
    output.split_whitespace().map(String::from).collect()
}

fn boot_with_database() -> Result<RegistrySite> {
    let mut site = RegistrySite::boot(3, 1024)?;
    site.registry.push_pgbench_image()?;
    site.wait_for("diststore start --replicas 3", "started")?;
    site.put_file("shop.yml", COMPOSE)?;
    site.apply("shop.yml --detach", "started shop-db-1")?;
    Ok(site)
}

fn crash(site: &mut RegistrySite, nodes: &[u8]) -> Result<()> {
    nodes
        .iter()
        .try_for_each(|it| site.nodes.cluster.crash(*it))
}

#[test]
#[ignore = "it recovers a database 20 times"]
fn postgresql_keeps_every_committed_row_when_its_node_or_all_are_killed() -> Result<()> {
    let mut site = boot_with_database()?;
    let mut client = PostgresClient::connect(&mut site, 1)?;
    client.query("create table t (id uuid primary key)")?;

    let mut committed = BTreeSet::new();
    let mut kills_in_commit = 0;
    for kill in 1..=KILLS {
        let victim = site.database_node()?;
        let neighbour = victim % 3 + 1;
        let kills_all = kill.is_multiple_of(2);
        let mut victims = vec![victim];
        if kills_all {
            victims.extend([neighbour, neighbour % 3 + 1]);
        }

        // Connections through the victim end with it.
        client = PostgresClient::connect(&mut site, victim)?;
        committed.extend(client.insert_until(|| crash(&mut site, &victims))?);
        if kills_all {
            site.nodes.cluster.start(&victims)?;
        }

        client = PostgresClient::connect(&mut site, neighbour)?;
        let found = row_ids(&client.query("select id from t")?);
        let lost = Vec::from_iter(committed.difference(&found));
        ensure!(lost.is_empty(), "kill {kill} of {victims:?} lost {lost:?}");

        // Such a row shows that the kill came between its commit record and the answer.
        let unacknowledged = found.len() - committed.len();
        if unacknowledged > 0 {
            kills_in_commit += 1;
        }
        println!("kill {kill} of {victims:?}: {unacknowledged} rows were not acknowledged");

        committed = found;
        if !kills_all {
            site.nodes.cluster.start(&victims)?;
        }
    }

    ensure!(kills_in_commit > 0, "no kill interrupted a commit");
    client.amcheck()
}

/// Returns the server, and a location on it as the nodes see it.
fn start_s3_server() -> Result<(KillOnDrop, String)> {
    let mut command = process::bound_command(Path::new("/usr/bin/python3"));
    command
        .arg(workspace::root().join("tests/clients/s3/server.py"))
        .args(["127.0.0.1", "0", "sesame"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut server = process::spawn_long_lived(command)?;
    let mut line = String::new();
    BufReader::new(server.0.stdout.as_mut().context("no pipe")?).read_line(&mut line)?;
    let port = line.trim().strip_prefix("listening on ");
    let port = port.context("the S3 server did not start")?;
    Ok((server, format!("http://10.0.2.2:{port}/bucket/shop")))
}

/// Runs the release's `rayos-recover` in `directory`.
fn recover(directory: &TempDir, arguments: &str) -> Result<String> {
    let program = xtask::release::build_recover()?;
    shell(directory, &format!("'{}' {arguments}", program.display()))
}

/// Checks the file `image` in `directory` with e2fsck, and its database with the host's PostgreSQL.
fn check_on_host(directory: &TempDir, transaction_counts: Range<usize>) -> Result<()> {
    shell(directory, UNPACK_IMAGE)?;
    let client = PostgresClient {
        root: xtask::registry::pgbench_root()?,
        port: TcpListener::bind("127.0.0.1:0")?.local_addr()?.port(),
    };
    // The image was built from the host's Debian, so the versions match.
    let home = xtask::doctor::postgres_home().context("PostgreSQL is not installed")?;
    let mut command = Command::new("setpriv");
    command
        .args(["--reuid", "nobody", "--pdeathsig", "KILL"])
        .arg(home.join("bin/postgres"))
        .args(["-D", "data", "-h", "127.0.0.1", "-k", ""])
        .args(["-p", &client.port.to_string()])
        .current_dir(directory.path());
    let mut server = process::spawn_long_lived(command)?;

    poll::until("PostgreSQL on the host", WITHIN, || {
        ensure!(server.0.try_wait()?.is_none(), "PostgreSQL has ended");
        Ok(client.query("select 1").ok())
    })?;
    client.check_balances(transaction_counts)?;

    // A server that is killed leaves its shared memory behind.
    shell(directory, &format!("kill -INT {}", server.0.id()))?;
    process::wait(&mut server.0, Deadline::after(WITHIN))?.context("PostgreSQL still runs")?;
    Ok(())
}

/// Checks the database on the disk of a node that is off.
fn check_disk(site: &mut RegistrySite, committed_count: usize) -> Result<()> {
    let laptop = TempDir::new()?;
    for node in NODES {
        let disk = site.nodes.cluster.disk_image(node)?;
        let extract = format!("extract '{}' shop-db image", disk.display());
        // An emulated disk may have been left out for being slow.
        if recover(&laptop, &extract)?.contains("this replica was in sync") {
            return check_on_host(&laptop, committed_count..usize::MAX);
        }
        fs::remove_file(laptop.path().join("image"))?;
    }
    bail!("no replica was in sync")
}

#[test]
#[ignore = "it takes many minutes"]
fn a_backup_under_pgbench_is_consistent_on_a_laptop_and_on_blank_nodes() -> Result<()> {
    // Nodes lose their leases while a compiler runs beside them.
    xtask::release::build_recover()?;
    let (_server, location) = start_s3_server()?;
    let backup_key = "5a".repeat(32);
    let keys = format!("access_key=a secret_key=sesame backup_key={backup_key}");
    let put_keys = format!("put keys {keys}");
    let mut site = boot_with_database()?;
    let client = PostgresClient::connect(&mut site, 1)?;
    site.run(&put_keys)?;
    site.run(&format!("backup target add far {location} --key keys"))?;

    let pgbench = client.command("pgbench", &["-n", "-Mprepared", "-c2", "-T86400"]);
    let mut pgbench = process::spawn_long_lived(pgbench)?;
    let before = poll::rarely_until("transactions", WITHIN, || {
        let count = client.transaction_count()?;
        Ok((count >= ROWS_MIN).then_some(count))
    })?;
    site.run("backup create far")?;
    let after = client.transaction_count()?;
    ensure!(pgbench.0.try_wait()?.is_none(), "pgbench was interrupted");
    crash(&mut site, &NODES)?;
    drop(pgbench);

    let laptop = TempDir::new()?;
    fs::write(laptop.path().join("keys"), keys)?;
    let source = location.replace("10.0.2.2", "127.0.0.1") + " --key keys";
    recover(&laptop, &format!("verify {source}"))?;
    recover(&laptop, &format!("extract {source} shop-db image"))?;
    check_on_host(&laptop, before..after)?;
    check_disk(&mut site, after)?;

    for node in NODES {
        site.nodes.cluster.replace(node)?;
    }
    site.wait_until_ready()?;
    site.run("kv delete ready")?;
    site.run(&put_keys)?;
    site.run(&format!("backup restore {location} --key keys"))?;

    PostgresClient::connect(&mut site, 1)?.check_balances(before..after)
}
