//! A volume goes to a distant MinIO and comes back, through faults.
//!
//! The nodes are on the lab's bridge, because QEMU's user network would end their TCP connections before the delay.
//! For a quick trial, `RAYOS_BACKUP_MIB` lowers the size of the files, and `RAYOS_CUT_SECS` shortens the cuts.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rayos_base::report::ByteSize;
use rayos_tests::lab::server::Server;
use rayos_tests::lab::{self, BRIDGE, HOST, Lab, PREFIX_LEN};
use rayos_tests::poll;
use rayos_tests::report::Report;
use xtask::cluster::format_disk;
use xtask::compile::service;
use xtask::process;
use xtask::qemu::QemuConfig;
use xtask::qemu::devices::{Device, DeviceKind, NetBackend};
use xtask::registry::StockRegistry;
use xtask::session::{Answer, Session};
use xtask_bench::{FileWriter, RemoteStore};

const NODES: [u8; 3] = [1, 2, 3];
/// Gets the commands, and is the leader when it is killed.
const FIRST: u8 = 1;
const MEMORY_MIB: u32 = 768;
const DISK_BYTES: u64 = 8 << 30;

const FILES_MIB: u64 = 1024;
const CUT_SECS: u64 = 300;
/// A fault costs as much with fewer files, so the limits are always those for the full size.
const REPEATED_BYTES_MAX: u64 = (FILES_MIB << 20) / 10;
const FETCHED_BYTES_MAX: u64 = (FILES_MIB << 20) / 20;
const SMALL_FILE: &str = "files/small/0/3";

const WITHIN: Duration = Duration::from_secs(300);
/// For writing or hashing all files.
const ALL_FILES_WITHIN: Duration = Duration::from_secs(1200);
/// Less traffic than this may be only locks and retries.
const PROGRESS_BYTES: u64 = 1 << 20;
/// Longer than a request's idle timeout, or a takeover.
const PROGRESS_WITHIN: Duration = Duration::from_secs(180);

const HASH_FILES: &str = "find files -type f | xargs sha256sum";
const DIAGNOSTICS: [&str; 5] = [
    "backup status",
    "status",
    "schedule containers",
    "diststore volumes",
    "log tail --count 60",
];

mod needs_minio {
    use super::BackupSite;

    #[test]
    #[ignore = "it moves a gigabyte twice, and cuts the link for ten minutes"]
    fn a_gigabyte_goes_to_minio_and_back_through_a_cut_link_and_power_cuts() -> anyhow::Result<()> {
        xtask::suite::prerequisite::MINIO.require()?;
        let mut site = BackupSite::new()?;
        let result = super::back_up_and_restore(&mut site);
        if result.is_err() {
            site.print_diagnostics();
        }
        result
    }
}

fn back_up_and_restore(site: &mut BackupSite) -> Result<()> {
    let location = RemoteStore::location();
    let registry = StockRegistry::start_in(site.lab.namespace())?;
    site.install_blank_nodes()?;
    site.run(FIRST, "diststore start --replicas 3")?;
    for line in [
        format!("backup target add far {location} --key keys"),
        format!("containers registry set {HOST}:{}", registry.port),
        "schedule run busybox:1 --volume data:/srv --disk 2G --memory 128M -- sleep 999999".into(),
    ] {
        site.run(FIRST, &line)?;
    }
    site.write_files()?;

    let sent_twice = site.run_through_faults("backup create far", "created backup")?;
    let fetched = site.fetch_small_file()?;

    drop(registry);
    site.install_blank_nodes()?;
    let restore = format!("backup restore {location} --key keys");
    let received_twice = site.run_through_faults(&restore, "restored backup")?;
    site.compare_files()?;

    // These come last, so that a run which misses one still gives all figures.
    for (what, bytes, bytes_max) in [
        ("sent twice", sent_twice, REPEATED_BYTES_MAX),
        ("fetched for one file", fetched, FETCHED_BYTES_MAX),
        ("received twice", received_twice, REPEATED_BYTES_MAX),
    ] {
        ensure!(bytes < bytes_max, "{what}: {}", ByteSize(bytes));
    }
    Ok(())
}

fn number_from_env(variable: &str, default: u64) -> Result<u64> {
    let text = std::env::var(variable).unwrap_or_else(|_| default.to_string());
    text.parse()
        .with_context(|| format!("{variable} is not a number"))
}

fn tap(node: u8) -> String {
    format!("node{node}")
}

fn address(node: u8) -> String {
    format!("10.77.0.1{node}")
}

struct Replica {
    name: String,
    node: u8,
}

impl Replica {
    /// Returns a replica from the JSON of `schedule containers`.
    fn parse(listing: &str) -> Option<Self> {
        let report = Report::parse(listing).ok()?;
        let name = report.text_column("containers", "name").ok()?.pop()?;
        let node = report.number_column("containers", "node").ok()?.pop()?;
        Some(Self {
            name,
            node: node.try_into().ok()?,
        })
    }
}

struct BackupSite {
    /// The nodes that are on. Dropping a session cuts the power.
    sessions: BTreeMap<u8, Session>,
    store: RemoteStore,
    /// Its directory has the disks, the SSH key, and the host's copy of the files.
    lab: Lab,
    /// The boot settings that all nodes share.
    settings: String,
    files_bytes: u64,
    cut_time: Duration,
    started: Instant,
}

impl BackupSite {
    fn new() -> Result<Self> {
        // No command should wait for this build.
        xtask::container_runtime::build()?;
        let lab = Lab::new()?;
        for node in NODES {
            lab.namespace().add_tap(&tap(node))?;
            let connect = format!("link set {} master {BRIDGE}", tap(node));
            lab.namespace().run_ip(&connect)?;
        }

        let create_key = "ssh-keygen -qN '' -t ed25519 -f key; cut -d' ' -f2 key.pub";
        let key = lab::shell(&lab, create_key)?;
        let listener = lab.in_namespace(|| Ok(TcpListener::bind((HOST, 0))?))?;
        let settings = format!(
            "founders=3 cluster-key=key-of-the-lab-0123456789abcdef0123 gateway={HOST} ntp=off ssh-key={} {}",
            key.trim(),
            service::start(listener)?
        );

        Ok(Self {
            sessions: BTreeMap::new(),
            store: RemoteStore::start(lab.namespace())?,
            lab,
            settings,
            files_bytes: number_from_env("RAYOS_BACKUP_MIB", FILES_MIB)? << 20,
            cut_time: Duration::from_secs(number_from_env("RAYOS_CUT_SECS", CUT_SECS)?),
            started: Instant::now(),
        })
    }

    fn note(&self, text: &str) {
        println!("{:>5} s  {text}", self.started.elapsed().as_secs());
    }

    fn disk(&self, node: u8) -> PathBuf {
        self.lab.scratch_dir().path().join(format!("disk{node}"))
    }

    fn config(&self, node: u8) -> QemuConfig {
        let mac = format!("52:54:00:52:00:0{node}");
        let card = Device::network("net0", NetBackend::Tap(tap(node)), &mac);
        self.lab
            .machine_with_nic(card)
            .memory_mib(MEMORY_MIB)
            .with_device(Device::disk(self.disk(node)))
            .with_device(Device::new("entropy0", DeviceKind::Entropy))
            .setting(&format!("node={node} ip={}/{PREFIX_LEN}", address(node)))
            .setting(&self.settings)
    }

    fn power_on(&mut self) -> Result<()> {
        for node in NODES {
            let session = Session::start(&self.config(node), WITHIN)?;
            self.sessions.insert(node, session);
        }
        for session in self.sessions.values_mut() {
            session.wait_until_ready(WITHIN)?;
        }
        Ok(())
    }

    /// Replaces the cluster by an empty one, whose first node has the file with the keys.
    fn install_blank_nodes(&mut self) -> Result<()> {
        self.sessions.clear();
        for node in NODES {
            File::create(self.disk(node))?.set_len(DISK_BYTES)?;
        }
        self.power_on()?;
        for session in self.sessions.values_mut() {
            format_disk(session)?;
        }

        for node in NODES {
            self.run(node, "kv set ready yes")?;
        }
        // A restore refuses a store that has keys.
        self.run(FIRST, "kv delete ready")?;
        self.run(FIRST, &RemoteStore::put_keys_command())?;
        self.note("three blank nodes are a cluster");
        Ok(())
    }

    fn try_run(&mut self, node: u8, line: &str) -> Result<Answer> {
        let session = self.sessions.get_mut(&node).context("the node is off")?;
        let answer = session.run_within(line, WITHIN);
        answer.with_context(|| format!("node {node}"))
    }

    /// Repeats a command until it succeeds, because a slow host can cause an election at any moment.
    fn run(&mut self, node: u8, line: &str) -> Result<()> {
        let mut output = String::new();
        let result = poll::rarely_until(line, PROGRESS_WITHIN, || {
            let answer = self.try_run(node, line)?;
            output = answer.output;
            Ok(answer.ok.then_some(()))
        });
        result.context(output)
    }

    /// The start of a shell line that runs a command on a node.
    fn ssh(&self, node: u8) -> String {
        let key = self.lab.scratch_dir().path().join("key");
        format!(
            "ssh -F none -i '{}' -oBatchMode=yes -oLogLevel=error -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null {}",
            key.display(),
            address(node)
        )
    }

    /// Like `lab::shell`, with time for all files.
    fn shell(&self, script: &str) -> Result<String> {
        let mut sh = self.lab.namespace().command("sh")?;
        sh.args(["-ec", script]);
        sh.current_dir(self.lab.scratch_dir().path());
        process::checked_output(&mut sh, ALL_FILES_WITHIN)
    }

    fn wait_for_container(&mut self) -> Result<Replica> {
        poll::rarely_until("a ready container", WITHIN, || {
            let answer = self.try_run(FIRST, "schedule containers | where state=ready | json")?;
            // The listing fails until the scheduler has its state.
            Ok(Replica::parse(&answer.output))
        })
    }

    /// Writes the same files in the container and on the host.
    fn write_files(&mut self) -> Result<()> {
        let writer = FileWriter::build()?;
        let arguments = format!("files mixed {}", self.files_bytes >> 20);
        self.shell(&format!("'{}' {arguments}", writer.path().display()))?;

        let Replica { name, node } = self.wait_for_container()?;
        self.note(&format!("{name} runs on node {node}"));
        let arguments = format!("/srv/{arguments}");
        let script = writer.serve_script(self.lab.namespace(), HOST, &arguments)?;
        let ssh = self.ssh(node);
        self.shell(&format!(
            "{ssh} \"containers exec {name} -- sh -ec '{script}'\""
        ))?;
        self.note(&format!("wrote {}", ByteSize(self.files_bytes)));
        Ok(())
    }

    fn make_first_node_leader(&mut self) -> Result<()> {
        poll::until("the leadership", WITHIN, || {
            // The command fails if the node leads already, or during an election.
            self.try_run(FIRST, &format!("raft transfer {FIRST}"))?;
            let status = self.try_run(FIRST, "raft status | json")?.output;
            Ok(status.contains(r#""role":"leader""#).then_some(()))
        })
    }

    /// Types a command once, and injects a fault after each of the first three fifths of the data.
    ///
    /// Returns the traffic beyond the size of the files. That is an upper bound on what has crossed the link twice,
    /// because it includes the image, the runtime and the file system's metadata.
    fn run_through_faults(&mut self, command: &str, answer: &str) -> Result<u64> {
        self.make_first_node_leader()?;
        let start_bytes = self.store.traffic_bytes()?;
        let line = format!("exec {} {command}", self.ssh(FIRST));
        let client = Server::start(&self.lab, "client", "sh", ["-c", line.as_str()])?;
        self.note(command);

        self.wait_for_fifth(&client)?;
        self.store.cut_link()?;
        self.note("cut the link");
        poll::prolong_fault(self.cut_time);
        self.store.reconnect()?;
        self.note("reconnected the link");

        self.wait_for_fifth(&client)?;
        self.make_first_node_leader()?;
        self.sessions.remove(&FIRST);
        self.note("killed the leader");

        self.wait_for_fifth(&client)?;
        self.sessions.clear();
        self.note("cut the power of all nodes");
        self.power_on()?;

        self.wait_for_traffic(start_bytes + self.files_bytes, &client)?;
        self.wait_for_answer(answer)?;
        let total_bytes = self.store.traffic_bytes()? - start_bytes;
        let extra_bytes = total_bytes - self.files_bytes;
        self.note(&format!(
            "{} crossed the link, which is {} or {:.1} % more than the files",
            ByteSize(total_bytes),
            ByteSize(extra_bytes),
            self.percent_of_files(extra_bytes)
        ));
        Ok(extra_bytes)
    }

    fn percent_of_files(&self, bytes: u64) -> f64 {
        100.0 * bytes as f64 / self.files_bytes as f64
    }

    fn wait_for_fifth(&mut self, client: &Server) -> Result<()> {
        let goal_bytes = self.store.traffic_bytes()? + self.files_bytes / 5;
        self.wait_for_traffic(goal_bytes, client)
    }

    /// Waits until the link's counter reaches `goal_bytes`. Fails if it stalls, or if the command reports an error.
    fn wait_for_traffic(&mut self, goal_bytes: u64, client: &Server) -> Result<()> {
        let mut bytes = self.store.traffic_bytes()?;
        while bytes < goal_bytes {
            let next_bytes = goal_bytes.min(bytes + PROGRESS_BYTES);
            let progress = poll::until("more traffic", PROGRESS_WITHIN, || {
                let has_failed = client.log().lines().any(|it| it.starts_with("error: "));
                ensure!(!has_failed, "the command has failed");
                let now_bytes = self.store.traffic_bytes()?;
                Ok((now_bytes >= next_bytes).then_some(now_bytes))
            });
            bytes = progress.with_context(|| format!("the command printed: {}", client.log()))?;
        }
        Ok(())
    }

    /// Waits until the node that has finished the operation shows its answer.
    fn wait_for_answer(&mut self, answer: &str) -> Result<()> {
        let status = poll::rarely_until(answer, WITHIN, || {
            for node in NODES {
                let status = self.try_run(node, "backup status")?.output;
                if status.contains(answer) {
                    return Ok(Some(format!("node {node}:\n{status}")));
                }
            }
            Ok(None)
        })?;

        // The answer of an incomplete backup follows its error.
        ensure!(!status.contains(" failed: "), "{status}");
        self.note(&status);
        Ok(())
    }

    /// Returns the traffic that it takes.
    fn fetch_small_file(&mut self) -> Result<u64> {
        let start_bytes = self.store.traffic_bytes()?;
        let ssh = self.ssh(FIRST);
        self.shell(&format!(
            "{ssh} backup files get far data/{SMALL_FILE} > fetched; cmp fetched {SMALL_FILE}"
        ))?;

        let bytes = self.store.traffic_bytes()? - start_bytes;
        self.note(&format!(
            "fetching one file took {}, or {:.2} % of the files",
            ByteSize(bytes),
            self.percent_of_files(bytes)
        ));
        Ok(bytes)
    }

    fn compare_files(&mut self) -> Result<()> {
        let Replica { name, node } = self.wait_for_container()?;
        self.note(&format!("{name} has started on node {node}"));

        let ssh = self.ssh(node);
        let count = self.shell(&format!(
            "{HASH_FILES} | sort > expected
            {ssh} \"containers exec -i -w /srv {name} sh -c '{HASH_FILES}'\" > restored
            sort restored | diff expected - > differences || {{ head -20 differences; exit 1; }}
            wc -l < expected"
        ))?;
        self.note(&format!("all {} files have their SHA-256", count.trim()));
        Ok(())
    }

    fn print_diagnostics(&mut self) {
        self.note("the test has failed");
        for (node, session) in &mut self.sessions {
            println!("node {node}: {}", session.serial_log_path().display());
            for line in DIAGNOSTICS {
                let answer = session.run(line);
                let text = answer.map_or_else(|error| error.to_string(), |it| it.output);
                println!("node {node}> {line}\n{text}");
            }
        }
    }
}
