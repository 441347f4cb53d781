//! The projects of `tests/applications` on three PCs.
//!
//! The clients know only the cluster's address.

mod compose;
mod drain;
mod job;
mod load;
mod prometheus;
mod switch;

use std::collections::BTreeSet;
use std::io::{BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rayos_tests::lab::pcs::{self, FLOATING, Pc, SSH_OPTIONS, Site, WITHIN};
use rayos_tests::lab::transient::{NotYet, ensure_yet};
use rayos_tests::lab::{self, HOST};
use rayos_tests::report::Report;
use xtask::registry::{self, StockRegistry};
use xtask::serve_once::read_message;
use xtask::workspace;

const NODES: [u8; 3] = [1, 2, 3];
const PROJECTS: [&str; 3] = ["proxy", "dns", "reports"];
const SERVICES: [&str; 4] = [
    "proxy-tinyproxy",
    "dns-knot-1",
    "reports-db-1",
    "reports-worker-1",
];
/// The address of `www.example.test`, which the PCs reach through their gateway.
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);

/// The numbers that an application has acknowledged.
#[derive(Default)]
struct Acknowledged(Mutex<BTreeSet<u32>>);

impl Acknowledged {
    fn add(&self, number: u32) {
        self.0.lock().unwrap().insert(number);
    }

    fn all(&self) -> BTreeSet<u32> {
        self.0.lock().unwrap().clone()
    }
}

/// Answers an HTTP request with its path, so that no two pages are equal.
fn echo_path(mut stream: TcpStream) -> Result<()> {
    stream.set_read_timeout(Some(WITHIN))?;
    let (head, _) = read_message(BufReader::new(&stream))?;
    let path = head.split(' ').nth(1).context("no path")?;
    let length = path.len();
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{path}");
    Ok(stream.write_all(response.as_bytes())?)
}

struct ApplicationSite {
    site: Site,
    packages: PathBuf,
    outside_port: u16,
    started_at: Instant,
    /// No two writes have the same number, so a later one cannot hide a loss.
    next_number: AtomicU32,
    rows: Acknowledged,
    reports: Acknowledged,
    records: Acknowledged,
}

impl ApplicationSite {
    fn new() -> Result<Self> {
        let site = Site::for_linux_containers()?;
        site.lab.add_address(OUTSIDE)?;
        let listener = site
            .lab
            .in_namespace(|| Ok(TcpListener::bind((OUTSIDE, 0))?))?;
        let outside_port = listener.local_addr()?.port();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                thread::spawn(move || echo_path(stream));
            }
        });
        Ok(Self {
            site,
            outside_port,
            packages: registry::application_packages()?,
            started_at: Instant::now(),
            next_number: AtomicU32::new(1),
            rows: Acknowledged::default(),
            reports: Acknowledged::default(),
            records: Acknowledged::default(),
        })
    }

    fn log(&self, text: &str) {
        println!(
            "[{:4} s] {}",
            self.started_at.elapsed().as_secs(),
            text.trim()
        );
    }

    /// Repeats `attempt` after any error, since an application that starts can make its client fail in any way. Logs
    /// each new error.
    fn retry<T>(&self, what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let mut seen = BTreeSet::new();
        let value = pcs::retry(what, || {
            let result = attempt();
            if let Err(error) = &result {
                let text = format!("{what}: {error:#}");
                if seen.insert(text.replace(char::is_numeric, "")) {
                    self.log(&text);
                }
            }
            result.context(NotYet)
        })?;
        self.log(&format!("{what}: ok"));
        Ok(value)
    }

    fn client(&self, action: &str) -> Result<String> {
        let script = workspace::root().join("tests/applications/client.sh");
        let line = format!(
            "'{}' '{}' {FLOATING} {action}",
            script.display(),
            self.packages.display()
        );
        lab::shell(&self.site.lab, &line)
    }

    fn new_number(&self) -> u32 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    fn fetch(&self, number: u32) -> Result<String> {
        self.client(&format!("fetch {number} {}", self.outside_port))
    }

    /// Gives an application a new number, and returns it once that is acknowledged.
    fn write(&self, action: &str) -> Result<u32> {
        let number = self.new_number();
        self.client(&format!("{action} {number}"))?;
        Ok(number)
    }

    /// Waits until the numbers that `action` prints include `newest`, and returns them.
    fn read(&self, action: &str, newest: u32) -> Result<BTreeSet<u32>> {
        self.retry(action, || {
            let output = self.client(action)?;
            let numbers = BTreeSet::from_iter(output.lines().flat_map(str::parse::<u32>));
            ensure!(numbers.contains(&newest), "no {newest} in {output:?}");
            Ok(numbers)
        })
    }

    fn start_registry(&self) -> Result<StockRegistry> {
        let registry = StockRegistry::start_in(self.site.lab.namespace())?;
        registry.push_application_images()?;
        self.site
            .ssh(&format!("containers registry set {HOST}:{}", registry.port))?;
        Ok(registry)
    }

    /// Deploys all projects from a registry that ends afterwards.
    fn deploy(&self) -> Result<()> {
        let _registry = self.start_registry()?;
        for project in PROJECTS {
            self.apply(project)?;
        }
        self.create_table()
    }

    /// Copies a project to the cluster, and starts it without Docker's client.
    fn apply(&self, project: &str) -> Result<()> {
        let directory = workspace::root().join("tests/applications").join(project);
        let copy = format!(
            "scp {SSH_OPTIONS} -r '{}' {FLOATING}:/projects/",
            directory.display()
        );
        let apply = format!("ssh {FLOATING} schedule apply /projects/{project}/compose.yaml");
        lab::shell(&self.site.lab, &copy)?;
        self.site.docker(FLOATING)?.run(&apply)?;
        self.log(&format!("deployed {project}"));
        Ok(())
    }

    fn create_table(&self) -> Result<()> {
        self.retry("create-table", || self.client("create-table"))
            .map(drop)
    }

    /// Checks that each application does new work, and has all that it has acknowledged.
    fn verify(&self) -> Result<()> {
        let number = self.new_number();
        let page = self.retry("fetch", || self.fetch(number))?;
        ensure!(page == format!("/{number}"), "page {number} is {page:?}");
        let write = |action: &str| self.retry(action, || self.write(action));
        let record = write("add-record")?;
        self.read(&format!("record {record}"), record)?;
        let row = write("add-row")?;
        let report = write("queue-report")?;
        self.read("finished-jobs", report)?;
        for (action, acknowledged, newest) in [
            ("records", &self.records, record),
            ("rows", &self.rows, row),
            ("reports", &self.reports, report),
        ] {
            acknowledged.add(newest);
            // Other clients may write during the read.
            let expected = acknowledged.all();
            let found = self.read(action, newest)?;
            let lost = &expected - &found;
            ensure!(lost.is_empty(), "lost the {action} {lost:?}");
        }
        Ok(())
    }

    fn wait_for_redundancy(&self, pcs: &mut [Pc]) -> Result<()> {
        wait_for_redundancy(pcs)?;
        self.log(&pcs[0].retry("schedule containers")?);
        Ok(())
    }
}

/// Waits until every PC has all volumes and images.
pub(super) fn wait_for_redundancy(pcs: &mut [Pc]) -> Result<()> {
    pcs::retry("redundancy", || {
        for pc in pcs.iter_mut() {
            // A node that has just booted shows an old state until it has caught up with the log.
            pc.run("kv set ready yes")?;
            let volumes = pc.run("diststore volumes | json")?;
            let in_sync = Report::parse(volumes.trim())?.text_column("volumes", "in_sync")?;
            let is_whole = in_sync
                .iter()
                .all(|it| it.split(',').count() == NODES.len());
            ensure_yet(is_whole && !in_sync.is_empty(), &volumes)?;
            let images = pc.run("containers images")?;
            ensure_yet(!images.contains("unknown"), &images)?;
        }
        Ok(())
    })
}

fn print_state(pc: &mut Pc) -> Result<()> {
    let listings = [
        "status problems",
        "raft nodes",
        "cluster address",
        "update status",
        "backup status",
        "schedule",
        "schedule containers",
        "containers",
        "vm list",
        "diststore volumes",
        "log warn",
    ];
    let mut lines = Vec::from(listings.map(String::from));
    lines.extend(SERVICES.map(|it| format!("schedule logs {it} --tail 40")));
    lines.extend(SERVICES.map(|it| format!("schedule crashes {it}")));
    pc.print(&lines)
}

fn with_cluster(test: impl FnOnce(&ApplicationSite, &mut Vec<Pc>) -> Result<()>) -> Result<()> {
    let applications = ApplicationSite::new()?;
    let mut pcs = applications.site.cluster()?;
    applications.log("the cluster is installed");
    let result = test(&applications, &mut pcs);
    if let Err(error) = &result {
        applications.log(&format!("{error:#}"));
        for pc in &mut pcs {
            if let Err(error) = print_state(pc) {
                applications.log(&format!("{error:#}"));
            }
        }
    }
    result
}
