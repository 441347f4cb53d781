//! Linux images from the stock registry; `tests/images` builds them.

mod applications;
mod backup;
mod clock;
mod clones;
mod compose_mounts;
mod docker;
mod failover;
mod fetch;
mod history;
mod home;
mod hostile;
mod idle;
mod leaks;
mod mail;
mod migration;
mod moving;
mod network;
mod options;
mod postgres;
mod project_files;
mod readme;
mod repair;
mod resources;
mod shares;
mod sharing;
mod tracing;

use std::io;
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_sim::guest::conformance::{self, Step};
use rayos_tests::{form, poll};
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::compile::{self, service};
use xtask::demo::Demo;
use xtask::process;
use xtask::registry::StockRegistry;
use xtask::serve_once::{request_once, serve_once};
use xtask::workspace::TempDir;

const WITHIN: Duration = Duration::from_secs(600);
const PORT_PROBE: &str = "containers health | where probe=port";
const HEALTHY_PORT_PROBE: &str = "containers health | where probe=port | where health=healthy";

const COMPOSE: &str = "services:
  web:
    image: nginx:1
    expose: [80]
    labels: {rayos.http-port: '80'}
    mem_limit: 128M
  db:
    image: postgres:1
    environment: [POSTGRES_PASSWORD=sesame]
    volumes: [db:/var/lib/postgresql/data]
    expose: [5432]
    labels: {rayos.http-port: '5432'}
    mem_limit: 256M
  api:
    image: cgi
    expose: [80]
    labels: {rayos.handler: cgi, rayos.http-port: '80'}
    deploy:
      replicas: 3
volumes:
  db:
";

/// Inserts 1, 2, 3 and so on, each until it is committed, and ends if an earlier row is missing.
const WRITER: &str = r#"n=1
while :; do
    count=$(timeout 60 psql -qAt postgres://postgres:sesame@shop-db -c "set client_min_messages = error;
        create table if not exists t (n int); insert into t values ($n); select count(distinct n) from t") ||
        { sleep 5; continue; }
    [ "$count" = $n ] || { echo "LOST: $count of $n rows"; exit 1; }
    echo "committed $n."
    n=$((n + 1))
done
"#;

/// Copies random bytes in and out, and uses a terminal.
const EXEC_CHECKS: &str = r#"head -c 300000 /dev/urandom > in
$ssh "containers exec -i -u root busybox sh -c 'cat; id -u >&2'" < in > out 2> errors
cmp in out
grep -x 0 errors
$ssh "containers exec -e A=b -w /dev busybox sh -c 'echo \$A \$PWD'" | grep 'b /dev'
$ssh containers set busybox --memory 64M --pids-limit 99
$ssh containers exec busybox cat /sys/fs/cgroup/memory.max | grep 67108864
$ssh containers exec busybox cat /sys/fs/cgroup/pids.max | grep -w 99
$ssh containers exec busybox seq 9999 2>&1 | grep 'error: .* only the last'
$ssh -tt containers exec -it busybox tty | grep /dev/pts/0
"#;

/// Erases the group descriptors of the mounted volume, so that ext4 finds no inode table for the next change.
const DAMAGE_VOLUME: &str = "set -e; \
    mknod /raw/volume b $(tr : \" \" < /sys/block/vda/dev); \
    dd if=/dev/zero of=/raw/volume bs=4096 seek=1 count=1 conv=notrunc; \
    touch /srv/rounds";

/// `front` reaches `api` at a port that is not declared, but not at one that listens on loopback.
const PEERS: [&str; 2] = [
    "--name peers-api -p 8081:80 -v site:/srv --restart on-failure -- sh -c 'httpd -p 81; httpd -p 127.0.0.1:82; exec serve'",
    "--name peers-front --restart no",
];

/// Neither port of `db` is declared, and on 82 the server speaks first.
const SHOP: &str = "x-common: &common {image: 'busybox:1', mem_limit: 128M}
services:
  web:
    <<: *common
    ports: ['8081:80']
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    <<: *common
    command: sh -ec 'wget -qO- db:81; sleep 2 | nc db 82'
    depends_on: {db: {condition: service_healthy}}
  db:
    <<: *common
    command: sh -c 'sleep 3; nc -ll -p 82 -e echo welcome & httpd -f -p 81'
    healthcheck: {test: [CMD, wget, -qO-, '127.0.0.1:81']}
";

/// A cluster, and the registry at which it looks up images.
struct RegistrySite {
    nodes: Demo,
    registry: StockRegistry,
    /// Has the SSH key.
    scratch: TempDir,
}

fn shell(directory: &TempDir, script: &str) -> Result<String> {
    process::checked_output(
        Command::new("sh")
            .args(["-exc", script])
            .current_dir(directory.path()),
        WITHIN,
    )
}

impl RegistrySite {
    fn boot(node_count: u8, memory_mib: u32) -> Result<Self> {
        Self::boot_with(ClusterConfig::new(node_count), memory_mib)
    }

    fn boot_with(mut plan: ClusterConfig, memory_mib: u32) -> Result<Self> {
        let node_count = plan.nodes;
        // No command should wait for this build.
        xtask::container_runtime::build()?;
        let registry = StockRegistry::start()?;
        let setting =
            service::start(TcpListener::bind("127.0.0.1:0")?)?.replace("127.0.0.1", "10.0.2.2");

        let scratch = TempDir::new()?;
        let key = shell(
            &scratch,
            "ssh-keygen -qN '' -t ed25519 -f key; cut -d' ' -f2 key.pub",
        )?;
        let settings = format!("founders={node_count} {setting} ssh-key={}", key.trim());
        // Under emulation, the control loop of a cluster node leaves little of a single core to guests.
        let cores = plan.machine.cores.max(2);
        plan.machine = plan
            .machine
            .setting(&settings)
            .memory_mib(memory_mib)
            .cores(cores);

        let mut site = Self {
            nodes: Demo {
                cluster: Cluster::boot(&plan)?,
                at: 1,
            },
            registry,
            scratch,
        };

        site.wait_until_ready()?;
        site.run(&format!(
            "containers registry set 10.0.2.2:{}",
            site.registry.port
        ))?;
        Ok(site)
    }

    /// Waits until all nodes reach the host and the store. Further commands go to node 1.
    fn wait_until_ready(&mut self) -> Result<()> {
        // A node has its address in the cluster before DHCP has given it the way to the host.
        let probe = format!("net fetch http://10.0.2.2:{}/v2/", self.registry.port);
        for node in self.nodes.cluster.node_numbers() {
            self.nodes.at = node;
            self.wait_for(&probe, "OK")?;
        }
        self.nodes.at = 1;
        self.wait_for("kv set ready yes", "OK")
    }

    fn expect(&mut self, line: &str, is_ok: bool, text: &str) -> Result<()> {
        self.expect_within(line, is_ok, text, WITHIN)
    }

    /// Applies a Compose file. That takes longer than other commands, because its containers start one after another.
    fn apply(&mut self, arguments: &str, text: &str) -> Result<()> {
        let line = format!("schedule apply {arguments}");
        self.expect_within(&line, true, text, 3 * WITHIN)
    }

    fn expect_within(
        &mut self,
        line: &str,
        is_ok: bool,
        text: &str,
        within: Duration,
    ) -> Result<()> {
        let answer = self
            .nodes
            .cluster
            .session(self.nodes.at)?
            .run_within(line, within)?;
        ensure!(
            answer.ok == is_ok && answer.output.contains(text),
            "{line}: {}\n{}",
            answer.output,
            self.recent_log()
        );
        Ok(())
    }

    fn recent_log(&mut self) -> String {
        let log = self.nodes.run("log tail --count 40");
        log.unwrap_or_else(|error| format!("no log: {error}"))
    }

    fn run(&mut self, line: &str) -> Result<()> {
        self.expect(line, true, "")
    }

    fn wait_for(&mut self, line: &str, text: &str) -> Result<()> {
        self.wait_until(line, |output| output.contains(text))
            .map(drop)
    }

    fn wait_until(&mut self, line: &str, holds: impl Fn(&str) -> bool) -> Result<String> {
        let mut output = String::new();
        let result = poll::until(line, WITHIN, || {
            output = self.nodes.cluster.run(self.nodes.at, line)?.output;
            Ok(holds(&output).then(|| output.clone()))
        });
        result.context(output)
    }

    fn put_file(&mut self, name: &str, text: &str) -> Result<()> {
        let (port, _) = serve_once(text.into())?;
        self.run(&format!("net fetch http://10.0.2.2:{port}/ -o {name}"))
    }

    fn put_secret(&mut self, name: &str, text: &str) -> Result<()> {
        self.put_file(name, text)?;
        self.run(&format!("containers secrets create {name} {name}"))
    }

    fn wait_for_page(&mut self, host: &str, port: u16, text: &str) -> Result<()> {
        let port = self.nodes.cluster.forward_port(self.nodes.at, port)?;
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        poll::until(text, WITHIN, || {
            let page = request_once(port, &request, WITHIN).unwrap_or_default();
            Ok(String::from_utf8_lossy(&page).contains(text).then_some(()))
        })
    }

    fn wait_for_web_services(&mut self) -> Result<()> {
        self.wait_for_page("shop-web", 8000, "Welcome to nginx")?;
        self.wait_for_page("shop-api", 8000, "REQUEST_METHOD=GET")
    }

    fn database_node(&mut self) -> Result<u8> {
        const LINE: &str = "schedule containers | match db- | where state=ready";
        // After a boot, the listing fails at first, and then shows the old replica for a moment.
        poll::until("the database's node", WITHIN, || {
            let rows = self.nodes.query_rows(LINE).unwrap_or_default();
            let node = rows.first().and_then(|it| it["node"].as_u64());
            Ok(node.map(|it| it as u8))
        })
    }

    /// Waits until the pool of each of three nodes uses an amount that `holds`.
    fn wait_for_pools(&mut self, holds: impl Fn(usize, u64) -> bool) -> Result<()> {
        poll::until("the use of the pools", WITHIN, || {
            let mut pools = self.pool_use()?.into_iter().enumerate();
            Ok(pools
                .all(|(index, bytes)| holds(index, bytes))
                .then_some(()))
        })
    }

    fn pool_use(&mut self) -> Result<Vec<u64>> {
        let mut all = Vec::new();
        for node in 1..=3 {
            let status = self
                .nodes
                .cluster
                .run(node, "storage status | json")?
                .output;
            let (_, rest) = status.split_once("\"used_bytes\":").context("no pool")?;
            let (bytes, _) = rest.split_once(',').context("no number")?;
            all.push(bytes.parse()?);
        }
        Ok(all)
    }

    /// Waits until the writer has committed this many rows, and returns how many it has.
    fn wait_for_rows(&mut self, count: u32) -> Result<u32> {
        let last = |log: &str| {
            log.rsplit("committed ")
                .find_map(|it| it.split_once('.')?.0.parse().ok())
        };
        let log = self.wait_until("containers logs writer --tail 50", |it| {
            last(it) >= Some(count) || it.contains("LOST")
        })?;
        last(&log).filter(|_| !log.contains("LOST")).context(log)
    }
}

#[test]
fn a_linux_image_runs_as_its_configuration_says() -> Result<()> {
    let mut site = RegistrySite::boot(1, 512)?;
    let (port, _) = serve_once(b"from outside".into())?;
    site.put_secret("word", "sesame")?;
    site.expect(
        "containers run busybox:1 -p 8081:80 -e FROM=option -v site:/srv --secret word",
        true,
        "loses the files in /srv2 when",
    )?;
    site.wait_for_page("busybox", 8081, "hello from busybox")?;

    for (command, is_ok, text) in [
        ("check-layers", true, "the layers are applied"),
        ("cat /run/secrets/word", true, "sesame"),
        ("grep /dev/shm /proc/mounts", true, "size=65536k"),
        ("sh -c 'touch new; echo [ * ]'", true, "[ index.html new ]"),
        (&format!("wget -qO- 10.0.2.2:{port}"), true, "from outside"),
        ("wget -qO- 10.0.2.15", false, "exit code 1"),
        ("absent", false, "executable file not found in $PATH"),
    ] {
        site.expect(
            &format!("containers exec busybox -- {command}"),
            is_ok,
            text,
        )?;
    }

    let port = site.nodes.cluster.forward_port(1, 22)?;
    let ssh = format!(
        "ssh -q -F none -i key -oStrictHostKeyChecking=no -oUserKnownHostsFile=hosts -p {port} 127.0.0.1"
    );
    shell(&site.scratch, &format!("ssh='{ssh}'\n{EXEC_CHECKS}"))?;
    fetch::deleted_files_come_back_from_snapshots_and_a_backup(&mut site, &ssh)?;

    site.run("containers stop busybox")?;
    site.wait_for("containers list", "exit code 7")?;
    for text in [
        "pid 1 in /srv, home /app, hello from option",
        "uid=1000(app) gid=1000(app) groups=50(staff),1000(app)",
        "[::ffff:10.0.2.2]",
        "got SIGUSR1",
    ] {
        site.expect("containers logs busybox", true, text)?;
    }

    home::a_container_gets_the_lan_a_device_and_a_shared_path(&mut site)?;
    the_simulated_guest_behaves_as_linux_does(&mut site)
}

fn the_simulated_guest_behaves_as_linux_does(site: &mut RegistrySite) -> Result<()> {
    for step in conformance::steps() {
        match step {
            Step::Run(line) => site.run(&line)?,
            Step::WaitFor { line, text } => site.wait_for(&line, text)?,
        }
    }
    Ok(())
}

#[test]
#[ignore = "it boots Linux for each image"]
fn a_hostile_image_gets_a_clear_error_and_leaves_nothing_behind() -> Result<()> {
    let mut site = RegistrySite::boot(1, 512)?;
    site.run("containers pull busybox:1")?;
    site.wait_until("vm list; storage volumes", |it| {
        !it.contains("sandbox") && !it.contains("unpack")
    })?;
    site.run("containers images prune")?;

    // The layers of a failed pull stay for a while, unless they are pruned.
    let inventory = "containers images prune; containers list; containers images; vm list; ls images; storage volumes; storage snapshots";
    // The first write of metrics or events creates their volume, at any time.
    let count = |text: &str| text.lines().count() - text.matches("rayos.history").count();
    let before = count(&site.nodes.run(inventory)?);

    for (tag, error) in [
        ("cut-tar", "layer 1 is truncated"),
        ("cut-gzip", "layer 2 is truncated"),
        ("cut-zstd", "layer 1 is truncated"),
        ("wrong-digest", "does not match"),
        ("not-tar", "invalid archive"),
        ("huge-header", "a header is too long"),
        ("huge-sparse", "the layers expand to more"),
        ("escape", "escapes the root"),
        ("escape-link", "escapes the root"),
        ("escape-symlink", "invalid hard link"),
        ("escape-whiteout", "invalid whiteout"),
        ("link-loop", "Too many levels of symbolic links"),
    ] {
        site.expect(&format!("containers run busybox:{tag}"), false, error)?;
        site.wait_until(inventory, |it| count(it) == before)
            .context(tag)?;
    }

    // This takes until the template has expired.
    site.wait_for("mem | json", "\"programs_bytes\":0,")
}

#[test]
#[ignore = "it fills a pool"]
fn a_service_outlasts_hostile_clients_and_neighbours() -> Result<()> {
    let mut plan = ClusterConfig::new(1);
    // A container fills the pool, and an emulated guest writes only a few megabytes per second.
    plan.disk_bytes = 1 << 30;
    let mut site = RegistrySite::boot_with(plan, 768)?;
    for options in PEERS {
        site.run(&format!(
            "containers run busybox:1 --project peers --memory 128M {options}"
        ))?;
    }
    site.wait_for_page("api", 8081, "hello from busybox")?;

    let port = site.nodes.cluster.forward_port(1, 8081)?;
    let silent = (0..140)
        .map(|_| TcpStream::connect(("127.0.0.1", port)))
        .collect::<io::Result<Vec<_>>>()?;
    site.wait_for_page("api", 8081, "hello from busybox")?;
    drop(silent);

    for (command, is_ok, text) in [
        ("wget -qO- api:81", true, "hello from busybox"),
        ("wget -qO- api:82", false, "exit code 1"),
        ("tail /dev/zero", false, "lack of memory"),
        ("sh -c 'while :; do sleep 999 & done'", false, "can't fork"),
        ("killall sleep", true, ""),
        (
            "sh -c 'dd if=/dev/urandom of=/a bs=1M count=1; while :; do cat /a /a /a /a; done > /b'",
            false,
            // The kill or the end of the machine may be reported first.
            "",
        ),
    ] {
        site.expect(
            &format!("containers exec -u root peers-front {command}"),
            is_ok,
            text,
        )?;
    }

    site.expect("containers show peers-front", true, "filling the pool")?;
    site.run("containers exec -u root peers-api sh -c 'echo still here > index.html && sync'")?;
    site.wait_for_page("api", 8081, "still here")
}

#[test]
fn a_volume_survives_a_power_cut_and_is_repaired_after_damage() -> Result<()> {
    let cuts = if form::is_long_run() { 5 } else { 1 };
    let mut site = RegistrySite::boot(1, 512)?;
    site.run("containers run busybox:1 -v data:/srv --tmpfs /raw:dev --restart always -- sh -c 'while :; do seq 9999 > busy; sync; done'")?;
    let mut synced = String::new();
    for round in 1..=cuts {
        site.run(&format!(
            "containers exec busybox sh -c 'printf [{round}] >> rounds; sync'"
        ))?;
        synced += &format!("[{round}]");
        site.nodes.cluster.crash(1)?;
        site.nodes.cluster.start(&[1])?;
        site.wait_for("containers list", "running")?;
    }
    site.expect("containers exec busybox cat rounds", true, &synced)?;
    site.expect("storage check data", true, "clean")?;

    let damage = format!("containers exec -u root busybox sh -c '{DAMAGE_VOLUME}'");
    site.expect(&damage, false, "has ended")?;
    repair::repair_after_panic(&mut site)?;
    site.expect("containers exec busybox cat rounds", true, &synced)
}

#[test]
#[ignore = "it exhausts a container's memory"]
fn a_container_is_ready_when_it_listens_and_status_shows_its_failures() -> Result<()> {
    let mut site = RegistrySite::boot(1, 512)?;
    let script = "httpd -p 127.0.0.1:81; until [ -e /tmp/go ]; do sleep 1; done; exec serve";
    site.run(&format!(
        "containers run busybox:checked -m 128M --expose 80 --expose 81 --health-interval 3s -- sh -c '{script}'"
    ))?;
    site.wait_for("containers exec busybox netstat -ltn", "127.0.0.1:81")?;
    site.run("containers exec busybox touch /tmp/ill")?;
    site.wait_for("status", "busybox is unhealthy: exit code 1")?;
    site.expect(PORT_PROBE, true, "nothing listens")?;
    site.run("containers exec busybox mv /tmp/ill /tmp/go")?;
    site.wait_for(HEALTHY_PORT_PROBE, "busybox")?;
    site.wait_until("status", |it| !it.contains("unhealthy"))?;
    site.expect(
        "containers exec busybox tail /dev/zero",
        false,
        "lack of memory",
    )?;
    site.wait_for("status", "busybox has reached its memory limit")
}

/// A pause makes QEMU repeat an injected interrupt, which deadlocks Linux.
#[test]
#[ignore = "it needs thousands of pauses"]
fn a_busy_container_survives_pauses_of_the_emulator() -> Result<()> {
    let mut site = RegistrySite::boot(1, 512)?;
    site.run("containers run busybox:1 --restart no -- yes")?;
    for _ in 0..2000 {
        let qmp = site
            .nodes
            .cluster
            .session(1)?
            .machine()
            .context("no machine")?
            .qmp();
        qmp.pause()?;
        qmp.resume()?;
        site.run("version")?;
    }
    site.expect("containers list", true, "running")?;
    site.expect("containers exec busybox echo alive", true, "alive")
}

#[test]
#[ignore = "it takes many minutes"]
fn a_project_and_its_client_outlive_the_node_of_its_database() -> Result<()> {
    compile::host_compiler()?;
    let mut site = RegistrySite::boot(3, 1280)?;
    site.registry.push_debian_images()?;
    site.wait_for("diststore start --replicas 3", "started")?;
    site.nodes.pull_image(
        "cgi",
        rayos_sim::programs::compile("cgi").map_err(anyhow::Error::msg)?,
    )?;
    site.put_secret("writer", WRITER)?;
    site.put_file("shop.yml", COMPOSE)?;
    site.apply("shop.yml --detach", "started shop-api-3")?;
    site.wait_for_web_services()?;
    let victim = site.database_node()?;
    site.nodes.at = victim % 3 + 1;
    site.run("containers run postgres:1 --name writer --memory 128M --restart no --secret writer --connect shop-db:5432 -- sh /run/secrets/writer")?;
    site.wait_for_rows(10)?;
    site.nodes.cluster.crash(victim)?;
    // The answer for one more row may have been on its way.
    let committed = site.wait_for_rows(10)?;
    site.wait_for_rows(committed + 3)?;
    ensure!(site.database_node()? != victim);
    site.wait_for_web_services()
}

#[test]
#[ignore = "it writes more than a gigabyte to three pools"]
fn a_volume_grows_under_postgresql_and_a_deleted_file_leaves_all_pools() -> Result<()> {
    const DATA: &str = "/var/lib/postgresql/data";
    let mut plan = ClusterConfig::new(3);
    plan.disk_bytes = 8 << 30;
    let mut site = RegistrySite::boot_with(plan, 1280)?;
    site.registry.push_debian_images()?;
    site.wait_for("diststore start --replicas 3", "started")?;
    site.put_secret("writer", WRITER)?;
    site.run(&format!(
        "schedule run postgres:1 --name shop-db -d --env POSTGRES_PASSWORD=sesame --expose 5432 --volume db:{DATA} --disk 1G"
    ))?;
    site.nodes.at = site.database_node()?;
    site.run("containers run postgres:1 --name writer --memory 128M --restart no --secret writer --connect shop-db:5432 -- sh /run/secrets/writer")?;
    site.wait_for_rows(3)?;
    let rows = site.nodes.query_rows("containers list | match shop-db")?;
    let name = rows[0]["name"].as_str().context("no name")?;
    let exec = format!("containers exec -u root {name}");
    // A restart would lose this file.
    site.run(&format!("{exec} touch /same-machine"))?;

    let small = site.pool_use()?;
    site.run("storage resize ext4.db --size 20G")?;
    site.wait_for(&format!("{exec} df -BG --output=size {DATA}"), "20G")?;
    site.wait_for_pools(|index, bytes| bytes < small[index] + (100 << 20))?;
    // While the file system grows, the init's limit on the free space lags behind by a moment.
    site.wait_until(&format!("{exec} df -BG --output=avail {DATA}"), |output| {
        let avail = output.split_whitespace().nth(1).unwrap_or_default();
        avail
            .trim_end_matches('G')
            .parse()
            .is_ok_and(|gib: u32| gib <= 8)
    })?;
    let too_much = format!("{exec} sh -c 'fallocate -l 10G {DATA}/huge; rm {DATA}/huge; sync'");
    site.expect(&too_much, true, "No space left")?;

    // The file is larger than the volume was.
    for _ in 0..20 {
        site.run(&format!(
            "{exec} sh -c 'yes | head -c 64M >> {DATA}/large && sync'"
        ))?;
    }
    let full = site.pool_use()?;
    site.run(&format!("{exec} rm {DATA}/large"))?;
    site.wait_for_pools(|index, bytes| bytes + (1 << 30) <= full[index])?;
    let committed = site.wait_for_rows(3)?;
    site.wait_for_rows(committed + 3)?;
    site.run(&format!("{exec} ls /same-machine"))
}

#[test]
#[ignore = "it boots six Linux machines"]
fn a_compose_file_gives_the_same_result_on_one_node_and_on_three() -> Result<()> {
    for node_count in [1, 3] {
        let mut site = RegistrySite::boot(node_count, 768)?;
        site.put_file("shop.yml", SHOP)?;
        site.apply("shop.yml", "started shop-web-1")?;
        site.expect("schedule logs shop-migrate", true, "hello from busybox")?;
        site.expect("schedule logs shop-migrate", true, "welcome")?;
        if node_count == 3 {
            site.run("cron create shop-job '* * * * *' --exec shop-db --env A=tock -- sh -c 'echo tick $A; exit 3'")?;
            site.wait_for("cluster timeline", "run 1 failed: exit code 3")?;
            site.expect("cron logs shop-job --run 1", true, "tick tock")?;
        }
        for node in 1..=node_count {
            site.nodes.at = node;
            site.wait_for_page("web", 8081, "hello from busybox")?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "it fills a pool"]
fn a_local_volume_grows_fills_its_pool_and_is_emptied_after_a_restart() -> Result<()> {
    const EXEC: &str = "containers exec -u root busybox";
    let mut plan = ClusterConfig::new(1);
    plan.disk_bytes = 1 << 30;
    let mut site = RegistrySite::boot_with(plan, 512)?;
    site.run("containers run busybox:1 -v site:/srv --disk 64M")?;
    site.run("containers set busybox --disk 2G")?;
    let append = format!(
        "{EXEC} sh -c 'dd if=/dev/zero bs=1M count=32 conv=fsync 2>&1 >> /srv/heap && echo written'"
    );
    // This is more than the volume's first size.
    for _ in 0..3 {
        site.wait_for(&append, "written")?;
    }
    site.wait_for(&append, "No space left")?;
    site.run("storage snapshot ext4.site full")?;
    site.run("containers restart busybox")?;
    site.wait_for(
        &format!("{EXEC} sh -c 'rm /srv/heap && sync && echo deleted'"),
        "deleted",
    )?;
    site.run("storage delete full")?;
    site.wait_for(&append, "written")
}

#[test]
#[ignore = "it boots Linux on two of three nodes"]
fn an_image_runs_without_the_registry_and_the_node_that_pulled_it() -> Result<()> {
    let mut site = RegistrySite::boot(3, 768)?;
    site.run("containers pull busybox:1")?;
    let count = |volumes: &str| volumes.matches("layer.").count();
    let pulled = count(&site.nodes.run("storage volumes")?);
    site.nodes.at = 2;
    site.wait_until("storage volumes", |it| count(it) == pulled)?;
    site.wait_until("containers images", |it| !it.contains("unknown"))?;
    drop(site.registry);
    site.nodes.cluster.crash(1)?;
    let line = "containers run busybox:1; containers exec busybox check-layers";
    let output = site
        .nodes
        .cluster
        .session(2)?
        .run_within(line, WITHIN)?
        .output;
    ensure!(output.contains("the layers are applied"), "{output}");
    Ok(())
}
