//! Services and a Compose project that an operator changes, and their clients.
//!
//! Checks: each answer is that of the right service to the right request, synced files outlive their container, no
//! exclusive service runs twice, and no two nodes hold the cluster's address. In the end, exactly the desired replicas run.

use super::{Sim, Task, Workload, join_all, rows};
use crate::programs;
use rayos_base::time::Duration;
use rayos_kernel::net::network::Network;
use rayos_kernel::registry::Lookup;
use rayos_kernel::workloads::containers::Containers;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

const PROJECT: &str = "services";
const COMPOSE_PROJECT: &str = "shop";
const COMPOSE_FILE: &str = "services.yml";
const ECHO_IMAGE: &str = "services-echo";
const JOURNAL_IMAGE: &str = "services-journal";

const API: &str = "services-api";
const SOLO: &str = "services-solo";
const DB: &str = "services-db";
/// The services of the Compose file. Each of their containers is a service of the cluster.
const SHOP_WEB: &str = "shop-web";
const SHOP_DB: &str = "shop-db";

const ALL: [&str; 5] = [API, SOLO, DB, SHOP_WEB, SHOP_DB];
const OF_SHELL: [&str; 3] = [API, SOLO, DB];
const ECHOING: [&str; 3] = [API, SOLO, SHOP_WEB];
const JOURNALING: [&str; 2] = [DB, SHOP_DB];
const EXCLUSIVE: [&str; 3] = [SOLO, DB, SHOP_DB];
const STANDALONE: [&str; 2] = [API, SOLO];

const CLUSTER_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 50);
const MESH_PORT: u16 = 8000;
const REPLICAS_MAX: u64 = 3;
/// The program `journal` holds its whole file in one page of memory.
const JOURNAL_BYTES_MAX: usize = 48 << 10;
const CLIENT_PAUSE_MAX: Duration = Duration::from_secs(2);
const OPERATOR_PAUSE_MAX: Duration = Duration::from_secs(12);
/// After this time the operator interrupts `schedule apply`, so that the other workloads get the console.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the minute after which an update is rolled back.
const HEALED_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Default)]
struct Services {
    /// Numbers both versions and requests.
    last_number: Cell<u64>,
    /// The file of each of `JOURNALING`, as it was last acknowledged.
    journals: RefCell<BTreeMap<&'static str, String>>,
    /// How many calls of `watch` in a row have seen something run twice.
    duplicate_count: Cell<u64>,
}

/// A container whose program runs, according to its kernel.
#[derive(Debug)]
struct Replica {
    node: usize,
    name: String,
    service: String,
    environment: Vec<String>,
}

pub(super) fn workload() -> Box<dyn Workload> {
    Box::<Services>::default()
}

impl Workload for Services {
    fn set_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let node = sim.any_member();
            add_image(sim, node, "cgi", ECHO_IMAGE).await?;
            add_image(sim, node, "journal", JOURNAL_IMAGE).await?;
            sim.exec(node, &format!("cluster address add {CLUSTER_ADDRESS}"))
                .await?;
            self.deploy_and_check(sim, node).await
        })
    }

    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        let any_node = move || sim.address(sim.any_member());
        let tasks = vec![
            repeat(sim, OPERATOR_PAUSE_MAX, async move || {
                self.operate(sim).await
            }),
            repeat(sim, CLIENT_PAUSE_MAX, async move || {
                self.echo(sim, any_node(), sim.pick(&ECHOING))
                    .await
                    .map(drop)
            }),
            repeat(sim, CLIENT_PAUSE_MAX, async move || {
                self.echo(sim, CLUSTER_ADDRESS, sim.pick(&ECHOING)).await?;
                sim.count("answers at the cluster's address");
                Ok(())
            }),
            repeat(sim, CLIENT_PAUSE_MAX, async move || {
                let service = sim.pick(&JOURNALING);
                let size = self.journals.borrow().get(service).map_or(0, String::len);
                if size >= JOURNAL_BYTES_MAX {
                    return Ok(());
                }
                self.append(sim, any_node(), service).await
            }),
        ];
        Box::pin(async move {
            join_all(tasks).await;
        })
    }

    fn check<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            sim.retry(HEALED_TIMEOUT, async || check_replicas(sim).await)
                .await?;
            self.deploy_and_check(sim, sim.any_member()).await
        })
    }

    fn clean_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            for node in sim.members() {
                // Not every node has the file.
                let _ = sim.exec(node, &format!("rm {COMPOSE_FILE}")).await;
            }
            for line in [
                format!("cluster address remove {CLUSTER_ADDRESS}"),
                format!("project delete {PROJECT} --volumes --force"),
                format!("project delete {COMPOSE_PROJECT} --volumes --force"),
                format!("schedule delete {API}"),
                format!("schedule delete {SOLO}"),
            ] {
                sim.exec(sim.any_member(), &line).await?;
            }
            sim.retry(HEALED_TIMEOUT, async || check_replicas(sim).await)
                .await?;
            delete_image(sim, ECHO_IMAGE).await?;
            delete_image(sim, JOURNAL_IMAGE).await
        })
    }

    fn watch(&self, sim: &Sim) {
        let Some(duplicate) = find_duplicate(sim) else {
            self.duplicate_count.set(0);
            return;
        };
        self.duplicate_count.set(self.duplicate_count.get() + 1);
        // At first sight, a node may have thawed and not yet had a tick.
        if self.duplicate_count.get() == 2 {
            sim.fail("exclusive", duplicate);
        }
    }
}

impl Services {
    /// The fixed width keeps one number from being a prefix of another.
    fn next_number(&self) -> String {
        self.last_number.set(self.last_number.get() + 1);
        format!("{:07}", self.last_number.get())
    }

    fn next_version(&self) -> String {
        format!("VERSION={}", self.next_number())
    }

    /// Gives all services a new version, which must then answer at every address.
    async fn deploy_and_check(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let version = self.next_version();
        for service in OF_SHELL {
            sim.exec(node, &run_line(sim, service, &version)).await?;
        }
        apply_project(sim, node, &version, HEALED_TIMEOUT).await?;

        let mut addresses = vec![CLUSTER_ADDRESS];
        addresses.extend(sim.members().into_iter().map(|node| sim.address(node)));
        let is_serving = async || {
            check_replicas(sim).await?;
            let holders = address_holders(sim);
            if holders.len() != 1 {
                return Err(format!("machines {holders:?} hold the cluster's address"));
            }
            for &address in &addresses {
                for service in ECHOING {
                    let page = self.echo(sim, address, service).await?;
                    if !page.contains(&version) {
                        return Err(format!("{service} answered {page:?}; expected {version}"));
                    }
                }
                for service in JOURNALING {
                    self.append(sim, address, service).await?;
                }
            }
            Ok(())
        };
        sim.retry(HEALED_TIMEOUT, is_serving).await
    }

    async fn operate(&self, sim: &Sim) -> Result<(), String> {
        let node = sim.any_member();
        let version = self.next_version();
        let service = sim.pick(&OF_SHELL);
        let standalone = sim.pick(&STANDALONE);

        let (event, line) = match sim.below(13) {
            0 | 12 => return apply_project(sim, node, &version, APPLY_TIMEOUT).await,
            1 => ("removals", format!("schedule delete {standalone}")),
            2..4 => ("deployments", run_line(sim, standalone, &version)),
            4..6 => {
                let count = sim.below(REPLICAS_MAX + 1);
                ("scalings", format!("schedule scale {API} {count}"))
            }
            6..8 => ("updates", format!("schedule set {service} --env {version}")),
            8 => ("rollbacks", format!("schedule rollback {service}")),
            _ => {
                let replica = replicas(sim, service).pop().ok_or("no replica to move")?;
                let mut others = sim.members();
                others.retain(|other| *other != replica.node);
                let destination = sim.node_id(sim.pick(&others));
                // A container with a volume cannot migrate.
                let verb = if service == DB { "move" } else { "migrate" };
                (
                    "moves",
                    format!("schedule {verb} {} {destination}", replica.name),
                )
            }
        };

        sim.exec(node, &line).await?;
        sim.count(event);
        Ok(())
    }

    /// Returns the page, which has the replica's environment and the request's body.
    async fn echo(&self, sim: &Sim, address: Ipv4Addr, service: &str) -> Result<String, String> {
        let repeats = if sim.one_in(20) { 1000 } else { 1 };
        let body = self.next_number().repeat(repeats);
        let page = post(sim, address, service, &body).await?;
        let is_own = page.contains(&format!("SERVICE={service}\0"));
        if !is_own || !page.ends_with(&format!("\0{body}")) {
            let text = format!("{service} at {address} answered {body} with {page:?}");
            sim.fail("answer", text);
        }
        sim.count("answers");
        Ok(page)
    }

    async fn append(
        &self,
        sim: &Sim,
        address: Ipv4Addr,
        service: &'static str,
    ) -> Result<(), String> {
        let record = self.next_number() + " ";
        let file = post(sim, address, service, &record).await?;
        let synced = self.journals.borrow_mut().insert(service, file.clone());
        let synced = synced.unwrap_or_default();

        // The mesh must not repeat a POST that it has sent.
        let is_appended_once = file.ends_with(&record) && file.matches(&record).count() == 1;
        if !file.starts_with(&synced) || !is_appended_once {
            let text =
                format!("{service} had synced {synced:?}, and appending {record:?} gave {file:?}");
            sim.fail("volume", text);
        }
        sim.count("synced writes");
        Ok(())
    }
}

/// Repeats a step until the faults end. They may make it fail.
pub(super) fn repeat<'a>(
    sim: &'a Sim,
    pause_max: Duration,
    step: impl AsyncFn() -> Result<(), String> + 'a,
) -> Task<'a> {
    Box::pin(async move {
        while sim.is_running() {
            if let Err(error) = step().await {
                sim.trace(error);
            }
            sim.sleep_up_to(pause_max).await;
        }
    })
}

pub(super) async fn add_image(
    sim: &Sim,
    node: usize,
    program: &str,
    image: &str,
) -> Result<(), String> {
    let file = format!("{image}.wasm");
    sim.put_file(node, &file, &programs::compile(program)?)
        .await?;
    sim.exec(node, &format!("containers pull {file} {image}"))
        .await?;
    sim.exec(node, &format!("rm {file}")).await?;
    Ok(())
}

/// Deletes an image as soon as its containers are gone.
pub(super) async fn delete_image(sim: &Sim, image: &str) -> Result<(), String> {
    let line = format!("containers images delete {image}");
    let delete = async || {
        sim.exec(sim.any_member(), &line)
            .await
            .map_err(String::from)
    };
    sim.retry(HEALED_TIMEOUT, delete).await.map(drop)
}

fn run_line(sim: &Sim, service: &str, version: &str) -> String {
    let image = if service == DB {
        JOURNAL_IMAGE
    } else {
        ECHO_IMAGE
    };
    let options = match service {
        SOLO => "--exclusive".into(),
        DB => format!("--project {PROJECT} --http-port 80 --volume {PROJECT}-data:/data"),
        _ => format!("--replicas {}", 1 + sim.below(REPLICAS_MAX)),
    };
    format!(
        "schedule run {image} --name {service} --handler cgi --expose 80 --memory 512K --restart always \
        --env SERVICE={service} --env {version} {options}"
    )
}

async fn apply_project(
    sim: &Sim,
    node: usize,
    version: &str,
    within: Duration,
) -> Result<(), String> {
    const COMMON: &str = "labels: {rayos.handler: cgi, rayos.http-port: '80'}, expose: [80], mem_limit: 512K, restart: always";
    let replicas = 1 + sim.below(REPLICAS_MAX);
    let order = sim.pick(&["stop-first", "start-first"]);
    let action = sim.pick(&["pause", "rollback"]);
    let update = format!("update_config: {{order: {order}, failure_action: {action}}}");
    let file = format!(
        "name: {COMPOSE_PROJECT}
services:
  web: {{image: {ECHO_IMAGE}, {COMMON}, environment: ['SERVICE={SHOP_WEB}', '{version}'], deploy: {{replicas: {replicas}, {update}}}}}
  db: {{image: {JOURNAL_IMAGE}, {COMMON}, environment: ['{version}'], volumes: ['data:/data'], deploy: {{{update}}}}}
volumes: {{data: {{}}}}
"
    );

    sim.put_file(node, COMPOSE_FILE, file.as_bytes()).await?;
    let line = format!("schedule apply {COMPOSE_FILE} --detach");
    sim.exec_within(node, &line, within).await?;
    sim.count("Compose files");
    Ok(())
}

async fn post(sim: &Sim, address: Ipv4Addr, service: &str, body: &str) -> Result<String, String> {
    let length = body.len();
    let request =
        format!("POST / HTTP/1.1\r\nHost: {service}\r\nContent-Length: {length}\r\n\r\n{body}");
    let response = sim.http(address, MESH_PORT, request.as_bytes()).await?;
    let page = String::from_utf8_lossy(&response.body).into_owned();
    match response.status {
        200 => Ok(page),
        status => Err(format!("{service} at {address} answered {status}: {page}")),
    }
}

/// Compares what the kernels run with what the cluster wants.
async fn check_replicas(sim: &Sim) -> Result<(), String> {
    let node = sim.any_member();
    let services = rows(&sim.json(node, "schedule status").await?, "services");

    // A service that is not listed must have no replicas.
    let all = Vec::from_iter(ALL.into_iter().flat_map(|it| replicas(sim, it)));
    let listed = services.iter().filter_map(|row| row["service"].as_str());
    let mut names = BTreeSet::from_iter(all.iter().map(|it| it.service.as_str()));
    names.extend(listed.filter(|name| ALL.iter().any(|it| name.starts_with(it))));

    for service in names {
        let row = services.iter().find(|row| row["service"] == service);
        let desired = row.and_then(|row| row["replicas"].as_u64()).unwrap_or(0);
        let ready = row.and_then(|row| row["ready"].as_u64()).unwrap_or(0);
        let running = Vec::from_iter(all.iter().filter(|it| it.service == service));
        if running.len() as u64 != desired || ready != desired {
            return Err(format!("{service} is {row:?}, and runs as {running:?}"));
        }
        // After an automatic rollback, the options are still those of the failed update.
        if row.is_none_or(|row| row["state"] == "rolled back") {
            continue;
        }
        let options = sim
            .exec(node, &format!("schedule options {service}"))
            .await?;
        let mut variables = running.iter().flat_map(|replica| &replica.environment);
        if variables.any(|it| it.starts_with("VERSION=") && !options.contains(it.as_str())) {
            return Err(format!("{service} runs as {running:?}; expected {options}"));
        }
    }
    Ok(())
}

fn find_duplicate(sim: &Sim) -> Option<String> {
    for service in EXCLUSIVE {
        let running = replicas(sim, service);
        // While a container migrates, both nodes have it under the same name.
        if running.iter().any(|it| it.name != running[0].name) {
            return Some(format!("{service} runs as {running:?}"));
        }
    }
    let holders = address_holders(sim);
    (holders.len() > 1).then(|| format!("machines {holders:?} hold the cluster's address"))
}

/// The member that runs the service with a volume.
pub(super) fn database_node(sim: &Sim) -> Option<usize> {
    let node = replicas(sim, DB).first()?.node;
    sim.members().contains(&node).then_some(node)
}

pub(super) fn unfrozen_nodes(sim: &Sim) -> Vec<usize> {
    // This includes a node that is being admitted or removed.
    let machines = 0..sim.world().node_count();
    machines
        .filter(|node| sim.is_up(*node) && !sim.is_frozen(*node))
        .collect()
}

/// The replicas of a service of the shell, or the containers of a Compose service.
fn replicas(sim: &Sim, service: &str) -> Vec<Replica> {
    let mut replicas = Vec::new();
    for node in unfrozen_nodes(sim) {
        let mut world = sim.world();
        let table = &world.kernel(node).cx().get::<Containers>().table;
        for program in table.programs() {
            if program.name.starts_with(service)
                && let Some(container) = table.find_scheduled(program.name)
                && !container.is_fenced()
            {
                replicas.push(Replica {
                    node,
                    name: program.name.to_string(),
                    service: container.settings.service().to_string(),
                    environment: container.settings.spec.process.environment.clone(),
                });
            }
        }
    }
    replicas
}

fn address_holders(sim: &Sim) -> Vec<usize> {
    let mut nodes = unfrozen_nodes(sim);
    let mut world = sim.world();
    nodes.retain(|node| {
        let cx = world.kernel(*node).cx();
        cx.get::<Network>().stack().cluster.is_held(cx.now())
    });
    nodes
}
