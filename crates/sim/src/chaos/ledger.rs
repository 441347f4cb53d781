//! The notary. An entry keeps its number and its text, a read misses no entry, and the members agree.
//!
//! The ledger has its own members. This workload plays their owners, and follows the admin's changes of the cluster.
//! There is no clean-up, because entries cannot be deleted.

use super::register::random_word;
use super::{Sim, Task, Workload, rows};
use rayos_base::time::Duration;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// The machine that creates the cluster founds the ledger.
const FOUNDER: usize = 0;
const TEXT_PREFIX: &str = "ledger-";
const WORD_BYTES: u64 = 12;
/// Signatures cost much processor time.
const PAUSE_MAX: Duration = Duration::from_secs(5);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
const HEALED_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
struct Ledger {
    name: RefCell<String>,
    /// The text of each entry that a node has acknowledged or shown.
    entries: RefCell<BTreeMap<u64, String>>,
    last_acknowledged: Cell<u64>,
    /// The members of the ledger after its last complete change.
    member_ids: RefCell<Vec<u64>>,
}

pub(super) fn workload() -> Box<dyn Workload> {
    Box::new(Ledger::default())
}

impl Workload for Ledger {
    fn set_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let status = ledger_status(sim, FOUNDER).await?;
            let name = status["name"].as_str().ok_or("the ledger has no name")?;
            self.name.replace(name.into());
            sim.retry(HEALED_TIMEOUT, async || {
                self.follow_cluster(sim, FOUNDER).await
            })
            .await
        })
    }

    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        Box::pin(async move {
            while sim.is_running() {
                let node = sim.any_member();
                let has_cluster_changed = *self.member_ids.borrow() != cluster_ids(sim);
                if has_cluster_changed && self.follow_cluster(sim, node).await.is_ok() {
                    sim.count("change of members");
                }
                if self.append(sim, node).await.is_ok() {
                    sim.count("append");
                }
                if sim.one_in(2) && self.read(sim, sim.any_member()).await.is_ok() {
                    sim.count("read");
                }
                sim.sleep_up_to(PAUSE_MAX).await;
            }
        })
    }

    fn check<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let attempt = async || self.follow_cluster(sim, sim.any_member()).await;
            if let Err(error) = sim.retry(HEALED_TIMEOUT, attempt).await {
                if !has_lost_quorum(sim).await? {
                    return Err(error);
                }
                sim.count("ended with the loss of its quorum's disks");
                return Ok(());
            }
            for node in sim.members() {
                sim.retry(HEALED_TIMEOUT, async || self.append(sim, node).await)
                    .await?;
                sim.retry(HEALED_TIMEOUT, async || self.read(sim, node).await)
                    .await?;
                sim.exec(node, "bft verify").await?;
            }
            sim.retry(HEALED_TIMEOUT, async || compare_heads(sim).await)
                .await
        })
    }
}

impl Ledger {
    async fn append(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let text = format!("{TEXT_PREFIX}{}", random_word(sim, WORD_BYTES));
        let answer = bft(sim, node, &format!("append {text}")).await?;
        let number = answer.lines().find_map(|it| it.strip_prefix("number"));
        let Some(Ok(number)) = number.map(|it| it.trim().parse::<u64>()) else {
            return Err(format!("bft append shows no number: {answer}"));
        };
        let previous = self.last_acknowledged.replace(number);
        if number <= previous {
            let evidence = format!("machine {node} appended entry {number} after entry {previous}");
            sim.fail("entries stay", evidence);
        }
        self.observe(sim, node, number, &text);
        Ok(())
    }

    /// A node that has been away may lack old entries, or all of them, but it must know how many there are.
    async fn read(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let boot = sim.boots(node);
        bft(sim, node, "read").await?;
        let count = ledger_status(sim, node).await?["entries"]
            .as_u64()
            .unwrap_or(0);
        let acknowledged = self.last_acknowledged.get();
        if count < acknowledged && sim.boots(node) == boot {
            let evidence =
                format!("machine {node} has {count} of {acknowledged} entries after bft read");
            sim.fail("a read misses no entry", evidence);
        }
        for row in rows(&sim.json(node, "bft entries --count 256").await?, "entries") {
            let number = row["entry"].as_u64().ok_or("an entry has no number")?;
            let text = row["text"].as_str().ok_or("an entry has no text")?;
            self.observe(sim, node, number, text);
        }
        Ok(())
    }

    fn observe(&self, sim: &Sim, node: usize, number: u64, text: &str) {
        let mut entries = self.entries.borrow_mut();
        for (known_number, known_text) in entries.iter() {
            let is_rewritten = *known_number == number && known_text != text;
            // Other entries, such as consents, may have equal texts.
            let is_repeated =
                *known_number != number && known_text == text && text.starts_with(TEXT_PREFIX);
            if is_rewritten || is_repeated {
                let evidence = format!(
                    "entry {number} on machine {node} is {text:?}, but entry {known_number} was {known_text:?}"
                );
                sim.fail("entries stay", evidence);
            }
        }
        entries.insert(number, text.into());
    }

    /// Makes the cluster's members those of the ledger. `sponsor` must be a member of both.
    async fn follow_cluster(&self, sim: &Sim, sponsor: usize) -> Result<(), String> {
        bft(sim, sponsor, "read").await?;
        let present = ledger_ids(sim, sponsor).await?;
        let wanted = cluster_ids(sim);
        for id in present.iter().filter(|id| !wanted.contains(id)) {
            consent(sim, &format!("remove {id}")).await?;
        }
        for node in sim.members() {
            self.admit(sim, node).await?;
        }
        self.member_ids.replace(wanted);
        Ok(())
    }

    async fn admit(&self, sim: &Sim, node: usize) -> Result<(), String> {
        if ledger_status(sim, node).await.is_ok() {
            return Ok(());
        }
        let join = format!("join {}", self.name.borrow());
        // This fails if an earlier attempt has found the ledger.
        let joined = bft(sim, node, &join).await;
        let status = bft(sim, node, "status").await?;
        let Some(add) = status.lines().find_map(|it| it.strip_prefix("bft ")) else {
            return Err(format!("machine {node} cannot join: {joined:?}; {status}"));
        };
        consent(sim, add).await
    }
}

/// Gives up early, because a command that waits for a quorum keeps the other workloads from the console.
async fn bft(sim: &Sim, node: usize, arguments: &str) -> Result<String, String> {
    let line = format!("bft {arguments}");
    Ok(sim.exec_within(node, &line, COMMAND_TIMEOUT).await?)
}

/// Asks one owner after the other, until a quorum has agreed.
async fn consent(sim: &Sim, change: &str) -> Result<(), String> {
    let mut answers = Vec::new();
    for node in sim.running() {
        match bft(sim, node, change).await {
            Ok(answer) if answer.starts_with("agreed") => return Ok(()),
            Ok(answer) | Err(answer) => answers.push(answer),
        }
    }
    Err(format!("no quorum for bft {change}: {answers:?}"))
}

/// The fields that describe the ledger. Fails unless the node is a member of it.
async fn ledger_status(sim: &Sim, node: usize) -> Result<Value, String> {
    let report = sim.json(node, "bft status").await?;
    if report[0]["title"] != "ledger" {
        return Err(format!("bft status on machine {node}: {report}"));
    }
    Ok(report[0]["fields"].clone())
}

fn cluster_ids(sim: &Sim) -> Vec<u64> {
    sim.members()
        .into_iter()
        .map(|it| sim.node_id(it))
        .collect()
}

async fn ledger_ids(sim: &Sim, node: usize) -> Result<Vec<u64>, String> {
    let members = rows(&sim.json(node, "bft members").await?, "members");
    Ok(members
        .iter()
        .filter_map(|it| it["node"].as_u64())
        .collect())
}

/// Whether the admin has removed nodes faster than the ledger could follow. It then ends for good.
async fn has_lost_quorum(sim: &Sim) -> Result<bool, String> {
    let mut views = Vec::new();
    for node in sim.members() {
        if let Ok(status) = ledger_status(sim, node).await {
            views.push((node, status));
        }
    }
    let newest = views
        .iter()
        .max_by_key(|(_, status)| status["epoch"].as_u64());
    let (node, status) = newest.ok_or("no node is a member of the ledger")?;
    let quorum = status["quorum"]
        .as_u64()
        .ok_or("bft status shows no quorum")?;
    let mut survivors = ledger_ids(sim, *node).await?;
    survivors.retain(|id| cluster_ids(sim).contains(id));
    Ok((survivors.len() as u64) < quorum)
}

/// The head is a digest of all entries, including those that a node no longer has.
async fn compare_heads(sim: &Sim) -> Result<(), String> {
    let mut statuses = Vec::new();
    for node in sim.members() {
        statuses.push(ledger_status(sim, node).await?);
    }
    if statuses.windows(2).any(|pair| pair[0] != pair[1]) {
        return Err(format!(
            "bft status differs between the members: {}",
            Value::Array(statuses)
        ));
    }
    Ok(())
}
