//! Manual and scheduled backups to an S3 server, of a cluster in which keys, objects and blocks keep changing.
//!
//! Checks: an acknowledged backup stays until newer ones displace it, every backup verifies, and a restore gives each
//! item the value that it had. A whole restore would undo the other workloads' writes, so it runs on another machine.

pub(super) mod offsite;

use super::executor::with_background;
use super::services::repeat;
use super::volumes::{create_volume, delete_volume};
use super::{Sim, Task, Workload, join_all, rows};
use offsite::{KEY_FILE, Offsite, URL};
use rayos_base::time::Duration;
use std::cell::RefCell;
use std::collections::BTreeMap;

const TARGET: &str = "backups-vault";
const VOLUME: &str = "backups-volume";
const KEEP: usize = 2;
const VALUE_BYTES: usize = 12;
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// Short enough that a backup is still writing its packs.
const PRUNE_DELAY_MAX: Duration = Duration::from_secs(1);
const SERVE_INTERVAL: Duration = Duration::from_millis(10);
const HEALED_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Key(&'static str),
    Object(&'static str),
    /// By its offset in `VOLUME`.
    Block(&'static str),
}

const ITEMS: [Item; 7] = [
    Item::Key("backups:a"),
    Item::Key("backups:b"),
    Item::Object("backups-bucket/a"),
    Item::Object("backups-bucket/b"),
    Item::Block("0"),
    Item::Block("4K"),
    Item::Block("100K"),
];

/// The values that an item may have.
#[derive(Clone, Default, Debug)]
struct Values {
    acknowledged: String,
    /// Writes that failed, and may take effect at any time.
    uncertain: Vec<String>,
}

struct Backup {
    id: u64,
    node_id: u64,
    items: BTreeMap<Item, Values>,
}

#[derive(Default)]
struct Backups {
    offsite: RefCell<Option<Offsite>>,
    items: RefCell<BTreeMap<Item, Values>>,
    acknowledged: RefCell<Vec<Backup>>,
}

pub(super) fn workload() -> Box<dyn Workload> {
    Box::<Backups>::default()
}

impl Workload for Backups {
    fn set_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            create_volume(sim, VOLUME).await?;
            for item in ITEMS {
                self.write(sim, item).await?;
            }
            let mut offsite = Offsite::start(sim).await?;
            let schedule = format!(" --every 1m --keep {KEEP}");
            let backup_key = add_target(sim, &mut offsite, TARGET, &schedule).await?;
            offsite.keys += &backup_key;
            self.offsite.replace(Some(offsite));
            Ok(())
        })
    }

    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        repeat(sim, PAUSE_MAX, async move || match sim.below(16) {
            0 => prune(sim).await,
            1 => self.create(sim).await,
            2 => self.create_while_pruning(sim).await,
            _ => self.write(sim, sim.pick(&ITEMS)).await,
        })
    }

    fn check<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            // The schedule must not prune what is being checked.
            let line = format!("backup target add {TARGET} {URL} --every never");
            sim.exec(sim.any_member(), &line).await?;
            let attempt = async || self.create(sim).await;
            if let Err(error) = sim.retry(HEALED_TIMEOUT, attempt).await {
                sim.fail("after healing", error);
            }
            let mut kept = self.check_repository(sim).await?;
            let mut offsite = self.offsite.take().ok_or("the second site is missing")?;
            offsite.disconnect();
            // The oldest backup has seen the most pruning, and the newest builds on the others.
            let newest = kept.pop();
            for backup in kept.first().into_iter().chain(&newest) {
                check_restore(&mut offsite, backup)?;
                sim.count("restores");
            }
            Ok(())
        })
    }

    fn clean_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let node = sim.any_member();
            sim.exec(node, &format!("backup target remove {TARGET}"))
                .await?;
            for item in ITEMS {
                let line = match item {
                    Item::Key(key) => format!("kv delete {key}"),
                    Item::Object(name) => format!("diststore delete {name}"),
                    Item::Block(_) => continue,
                };
                sim.exec(node, &line).await?;
            }
            delete_volume(sim, VOLUME).await
        })
    }

    /// The interval between these calls is the round-trip time to the second site.
    fn watch(&self, sim: &Sim) {
        if let Some(offsite) = self.offsite.borrow_mut().as_mut() {
            offsite.catch_up(sim.now());
        }
    }
}

impl Backups {
    async fn write(&self, sim: &Sim, item: Item) -> Result<(), String> {
        let node = sim.any_member();
        let value = format!("{:v>VALUE_BYTES$}", sim.below(u32::MAX.into()));
        let line = match item {
            Item::Key(key) => format!("kv set {key} {value}"),
            Item::Object(name) => format!("diststore put {name} {value}"),
            Item::Block(offset) => {
                sim.exec(node, &format!("diststore attach {VOLUME}"))
                    .await?;
                format!("storage write {VOLUME} {offset} {value}")
            }
        };
        let answer = sim.exec(node, &line).await;
        let mut items = self.items.borrow_mut();
        let values = items.entry(item).or_default();
        if let Err(failure) = answer {
            values.uncertain.push(value);
            return Err(failure.into());
        }
        values.acknowledged = value;
        Ok(())
    }

    /// No item is written meanwhile, so the backup's contents are known.
    async fn create(&self, sim: &Sim) -> Result<(), String> {
        let node = sim.any_member();
        let node_id = sim.node_id(node);
        let answer = sim.exec(node, &format!("backup create {TARGET}")).await?;
        let id = created_id(&answer).ok_or_else(|| format!("backup create answered {answer}"))?;
        // A backup sends lost data again, so later checks may not notice the loss.
        if answer.contains("missing or damaged") {
            sim.fail("packs stay", &answer);
        }
        let mut items = self.items.borrow().clone();
        if answer.contains(&format!("left out: volume {VOLUME}")) {
            items.retain(|item, _| !matches!(item, Item::Block(_)));
        }
        let mut acknowledged = self.acknowledged.borrow_mut();
        if let Some(last) = acknowledged.last().filter(|last| last.id >= id) {
            sim.fail("numbers", format!("after backup {}: {answer}", last.id));
        }
        acknowledged.push(Backup { id, node_id, items });
        sim.count("manual backups");
        Ok(())
    }

    /// Only the lock protects the packs of a backup that has no manifest yet.
    async fn create_while_pruning(&self, sim: &Sim) -> Result<(), String> {
        let pruning = async {
            sim.sleep_up_to(PRUNE_DELAY_MAX).await;
            prune(sim).await
        };
        let tasks: Vec<Task<'_, Result<(), String>>> =
            vec![Box::pin(self.create(sim)), Box::pin(pruning)];
        join_all(tasks).await.into_iter().collect()
    }

    /// Verifies all backups, and returns the acknowledged ones that have not been pruned.
    async fn check_repository(&self, sim: &Sim) -> Result<Vec<Backup>, String> {
        let node = sim.any_member();
        let report = sim.json(node, &format!("backup list {TARGET}")).await?;
        let listed = rows(&report, "backups");
        for row in &listed {
            let line = format!("backup verify {TARGET} --id {}", row["id"]);
            sim.exec(node, &line).await?;
            sim.count("verifications");
        }
        let mut kept = Vec::new();
        for backup in self.acknowledged.take() {
            let newer = listed
                .iter()
                .filter(|row| row["id"].as_u64() > Some(backup.id));
            // The node may have stood in for another, whose backups then displace its own.
            let is_displaced = newer.clone().count() >= KEEP;
            let has_successor = newer.clone().any(|row| row["node"] == backup.node_id);
            let is_member = sim
                .members()
                .iter()
                .any(|it| sim.node_id(*it) == backup.node_id);
            if listed.iter().any(|row| row["id"] == backup.id) {
                kept.push(backup);
            } else if !is_displaced && (is_member || !has_successor) {
                return Err(format!("backup {} is missing: {report}", backup.id));
            }
        }
        Ok(kept)
    }
}

/// Returns the answer, which has the backup key.
pub(super) async fn add_target(
    sim: &Sim,
    offsite: &mut Offsite,
    name: &str,
    options: &str,
) -> Result<String, String> {
    let node = sim.any_member();
    sim.put_file(node, KEY_FILE, offsite.keys.as_bytes())
        .await?;
    let line = format!("backup target add {name} {URL} --credentials {KEY_FILE}{options}");
    // The command asks the server, and `watch` is not called yet.
    let serve: Task<'_> = Box::pin(async {
        loop {
            offsite.catch_up(sim.now());
            sim.sleep(SERVE_INTERVAL).await;
        }
    });
    let answer = with_background(Box::pin(sim.exec(node, &line)), vec![serve]).await?;
    sim.exec(node, &format!("rm {KEY_FILE}")).await?;
    Ok(answer)
}

async fn prune(sim: &Sim) -> Result<(), String> {
    sim.exec(sim.any_member(), &format!("backup prune {TARGET}"))
        .await?;
    sim.count("prunings");
    Ok(())
}

pub(super) fn created_id(answer: &str) -> Option<u64> {
    let (_, rest) = answer.split_once("created backup ")?;
    rest.split(' ').next()?.parse().ok()
}

fn check_restore(offsite: &mut Offsite, backup: &Backup) -> Result<(), String> {
    let id = backup.id;
    offsite.restore(id)?;
    for (item, values) in &backup.items {
        let line = match item {
            Item::Key(key) => format!("kv get {key}"),
            Item::Object(name) => format!("diststore get {name}"),
            Item::Block(offset) => format!("storage read {VOLUME} {offset} --count {VALUE_BYTES}"),
        };
        let found = offsite.exec_restored(&line)?;
        let mut possible = values.uncertain.iter().chain([&values.acknowledged]);
        if !possible.any(|value| found.contains(value.as_str())) {
            return Err(format!(
                "backup {id}: {line} gives {found}; expected {values:?}"
            ));
        }
    }
    Ok(())
}
