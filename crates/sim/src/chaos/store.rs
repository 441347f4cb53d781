//! Redis clients. The store is strictly serializable, a lock lasts as long as its TTL, and replicas stay equal.

use super::nemesis::leader;
use super::register::{Register, random_word};
use super::{Sim, Stream, Task, Workload, join_all, rows};
use crate::transactions::{self, Connection, Reply, state_digests};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_kernel::cluster::kv::{ApplyError, Database, Replica};
use rayos_kernel::registry::Lookup;
use rayos_redis::session::BatchFailure;
use rayos_redis::sharding::ShardId;
use std::cell::{Cell, RefCell};

const USER: &str = "store";
const PORT: u16 = 6379;
const TRANSACTION_CLIENTS: usize = 4;
/// The clients start their transactions at multiples of this, so that even a light load has conflicts.
const ROUND: Duration = Duration::from_millis(750);
/// Shorter than an election timeout, so that a leader gets writes before it notices that it is cut off.
const INCREMENT_INTERVAL: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const HEALED_TIMEOUT: Duration = Duration::from_secs(60);
/// Large values fill the log, and so cause snapshots. The largest span several entries.
const BLOBS: usize = 4;
const BLOB_BYTES_MAX: u64 = 128 << 10;
const LOCK_TTL: Duration = Duration::from_secs(8);
/// The store's clock may run 1 % fast, and steps to the wall clocks, which a boot reads in whole seconds.
const LOCK_REAL_TIME_MIN: Duration = Duration::from_secs(6);

#[derive(Default)]
struct Store {
    password: RefCell<String>,
    transactions: transactions::Workload,
    blobs: [RefCell<Register>; BLOBS],
    last_grant: Cell<Option<LockGrant>>,
    /// The last acknowledged value of the counter.
    counter: Cell<u64>,
    has_diverged: Cell<bool>,
}

#[derive(Clone, Copy)]
struct LockGrant {
    requested_at: Instant,
    /// By the store's clock.
    expires_ms: u64,
}

pub(super) fn workload() -> Box<dyn Workload> {
    Box::new(Store::default())
}

impl Workload for Store {
    fn set_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let node = sim.any_member();
            sim.exec(node, &format!("user create {USER} --role operator"))
                .await?;
            let answer = sim
                .exec(node, &format!("user store-password {USER}"))
                .await?;
            let password = answer.split_whitespace().last().ok_or("no password")?;
            self.password.replace(password.into());
            let mut client = self.connect(sim, node).await?;
            let prepared = transactions::Workload::prepare(&mut client).await;
            prepared.ok_or(client.last_exchange)
        })
    }

    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        Box::pin(async move {
            let mut clients: Vec<Task<'a>> = vec![
                Box::pin(self.run_client(sim, Load::Blobs)),
                Box::pin(self.run_client(sim, Load::Lock)),
                Box::pin(self.run_client(sim, Load::Counter)),
            ];
            for _ in 0..TRANSACTION_CLIENTS {
                clients.push(Box::pin(self.run_client(sim, Load::Transactions)));
            }
            join_all(clients).await;
        })
    }

    fn check<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            // A node that does not serve must not hide an anomaly in the history.
            for node in sim.members() {
                let attempt = async || self.check_node(sim, node).await;
                if let Err(error) = sim.retry(HEALED_TIMEOUT, attempt).await {
                    sim.fail("every node serves", error);
                }
            }
            if let Err(anomaly) = self.transactions.check() {
                sim.fail("strictly serializable", anomaly);
            }
            sim.retry(HEALED_TIMEOUT, async || compare_replicas(sim).await)
                .await?;
            sim.retry(HEALED_TIMEOUT, async || {
                let mut client = self.connect(sim, sim.any_member()).await?;
                self.acquire_lock(&mut client).await
            })
            .await
        })
    }

    fn clean_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            sim.retry(HEALED_TIMEOUT, async || self.delete_keys(sim).await)
                .await?;
            sim.exec(sim.any_member(), &format!("user delete {USER}"))
                .await?;
            Ok(())
        })
    }

    /// The kernel rebuilds a replica that differs, which would hide the defect from the last comparison.
    fn watch(&self, sim: &Sim) {
        for node in sim.running() {
            let mut world = sim.world();
            let database = world.kernel(node).cx().get::<Database>();
            for (shard, error) in database.stopped_replicas() {
                if matches!(error, ApplyError::Corrupt(_)) && !self.has_diverged.get() {
                    self.has_diverged.set(true);
                    let evidence = format!("shard {shard} on machine {node}: {error}");
                    sim.fail("replicas agree", evidence);
                }
            }
        }
    }
}

#[derive(Clone, Copy)]
enum Load {
    Transactions,
    Blobs,
    Lock,
    Counter,
}

impl Store {
    async fn connect<'a>(&self, sim: &'a Sim, node: usize) -> Result<Client<'a>, String> {
        let mut client = Client {
            sim,
            node,
            stream: sim.connect(sim.address(node), PORT).await?,
            last_exchange: String::new(),
        };
        let login = format!("AUTH {USER} {}", self.password.borrow());
        client.call(&login).await?;
        Ok(client)
    }

    async fn run_client(&self, sim: &Sim, load: Load) {
        while sim.is_running() {
            if self.run_session(sim, load).await.is_err() {
                sim.sleep_up_to(PAUSE_MAX).await;
            }
        }
    }

    /// Ends at the first failure, which may have left a transaction open or a reply unread.
    async fn run_session(&self, sim: &Sim, load: Load) -> Result<(), String> {
        let node = match (load, leader(sim)) {
            (Load::Counter, Some(leader)) => leader,
            _ => sim.any_member(),
        };
        let mut client = self.connect(sim, node).await?;
        while sim.is_running() && !sim.one_in(10) {
            match load {
                Load::Transactions => self.transact(&mut client).await?,
                Load::Lock => self.acquire_lock(&mut client).await?,
                Load::Counter => self.increment(&mut client).await?,
                Load::Blobs => {
                    let index = sim.below(BLOBS as u64) as usize;
                    self.read_blob(&mut client, index).await?;
                    self.write_blob(&mut client, index).await?;
                    sim.sleep_up_to(PAUSE_MAX).await;
                }
            }
        }
        Ok(())
    }

    async fn transact(&self, client: &mut Client<'_>) -> Result<(), String> {
        let sim = client.sim;
        sim.sleep(sim.now().next_multiple(ROUND).since(sim.now()))
            .await;
        let mut prng = Prng::new(sim.below(u64::MAX));
        let done = self
            .transactions
            .run_random_op(&mut *client, &mut prng)
            .await;
        done.ok_or_else(|| client.last_exchange.clone())?;
        sim.count("transaction");
        Ok(())
    }

    /// Only this client increments the counter, so each reply must exceed the last.
    async fn increment(&self, client: &mut Client<'_>) -> Result<(), String> {
        let sim = client.sim;
        let reply = client.call("INCR store:counter").await?.text();
        let value: u64 = reply.parse().map_err(|_| client.last_exchange.clone())?;
        let previous = self.counter.replace(value);
        if value <= previous {
            let evidence = format!("the counter was {previous}: {}", client.last_exchange);
            sim.fail("reads see the last write", evidence);
        }
        sim.count("increment");
        sim.sleep(INCREMENT_INTERVAL).await;
        Ok(())
    }

    async fn write_blob(&self, client: &mut Client<'_>, index: usize) -> Result<(), String> {
        let sim = client.sim;
        let value = random_word(sim, 1 + sim.below(BLOB_BYTES_MAX));
        let result = client.call(&format!("SET store:blob{index} {value}")).await;
        self.blobs[index]
            .borrow_mut()
            .write(Some(value.as_bytes()), result.is_ok());
        result?;
        sim.count("large write");
        Ok(())
    }

    async fn read_blob(&self, client: &mut Client<'_>, index: usize) -> Result<(), String> {
        let line = format!("GET store:blob{index}");
        let reply = client.call(&line).await?;
        let found = (reply != Reply::Null).then(|| reply.text().into_bytes());
        if let Err(error) = self.blobs[index].borrow_mut().read(found.as_deref()) {
            let evidence = format!("{line} on machine {}: {error}", client.node);
            client.sim.fail("reads see the last write", evidence);
        }
        Ok(())
    }

    /// Nobody releases the lock, so two grants must be a TTL apart.
    async fn acquire_lock(&self, client: &mut Client<'_>) -> Result<(), String> {
        let sim = client.sim;
        let requested_at = sim.now();
        let ttl_ms = LOCK_TTL.as_millis();
        let lines =
            format!("MULTI\nSET store:lock held NX PX {ttl_ms}\nPEXPIRETIME store:lock\nEXEC");
        let reply = client.call(&lines).await?.text();
        let Some(Ok(expires_ms)) = reply.strip_prefix("OK,").map(str::parse::<u64>) else {
            return Err(format!("the lock is still held: {}", client.last_exchange));
        };
        sim.count("lock granted");
        let grant = LockGrant {
            requested_at,
            expires_ms,
        };
        let Some(previous) = self.last_grant.replace(Some(grant)) else {
            return Ok(());
        };
        let real_time = sim.now().since(previous.requested_at);
        // Wrong wall clocks may step the store's clock after the whole cluster has started.
        let is_early_in_real_time = real_time < LOCK_REAL_TIME_MIN && !sim.is_enabled("clock-jump");
        if is_early_in_real_time || expires_ms < previous.expires_ms + ttl_ms {
            let evidence = format!(
                "a lock until {} was granted again after {real_time}: {}",
                previous.expires_ms, client.last_exchange
            );
            sim.fail("a lock has one holder", evidence);
        }
        Ok(())
    }

    /// The reads become part of the history, so the checkers find nodes that disagree.
    async fn check_node(&self, sim: &Sim, node: usize) -> Result<(), String> {
        let mut client = self.connect(sim, node).await?;
        let done = self.transactions.final_read(&mut client).await;
        done.ok_or_else(|| client.last_exchange.clone())?;
        for index in 0..BLOBS {
            self.read_blob(&mut client, index).await?;
        }
        self.write_blob(&mut client, 0).await
    }

    async fn delete_keys(&self, sim: &Sim) -> Result<(), String> {
        let mut client = self.connect(sim, sim.any_member()).await?;
        for pattern in transactions::Workload::KEY_PATTERNS
            .into_iter()
            .chain(["store:*"])
        {
            let keys = client.call(&format!("KEYS {pattern}")).await?.text();
            if !keys.is_empty() {
                client
                    .call(&format!("DEL {}", keys.replace(',', " ")))
                    .await?;
            }
        }
        Ok(())
    }
}

async fn compare_replicas(sim: &Sim) -> Result<(), String> {
    let shards = rows(&sim.json(sim.any_member(), "shard list").await?, "shards");
    let further = shards
        .iter()
        .filter_map(|it| it["shard"].as_u64())
        .filter(|it| *it != 0);
    for shard in further.chain([0]) {
        compare_shard(sim, shard as ShardId).await?;
    }
    Ok(())
}

/// Compares the digests at an instant at which all replicas have applied the same entries.
async fn compare_shard(sim: &Sim, shard: ShardId) -> Result<(), String> {
    let applied = || {
        inspect_replicas(sim, shard, |replica| {
            let is_ready = replica.is_serving() && !replica.state.is_paused();
            is_ready.then(|| replica.raft.applied_index())
        })
    };
    let probe = || {
        let indexes = applied();
        let first = indexes.first()?.1?;
        let is_level = indexes.iter().all(|(_, index)| *index == Some(first));
        is_level.then(|| inspect_replicas(sim, shard, |it| state_digests(&it.state)))
    };
    let Some(digests) = sim.until(REPLY_TIMEOUT, probe).await else {
        return Err(format!(
            "replicas of shard {shard} lag; machines and applied entries: {:?}",
            applied()
        ));
    };
    if digests.windows(2).any(|pair| pair[0].1 != pair[1].1) {
        let evidence = format!("machines and digests of shard {shard}: {digests:?}");
        sim.fail("replicas agree", evidence);
    }
    let snapshots = inspect_replicas(sim, shard, |it| it.raft.latest_snapshot().is_some());
    if snapshots.iter().any(|(_, has_snapshot)| *has_snapshot) {
        sim.count("shard with a snapshot");
    }
    Ok(())
}

/// Returns a result for each running member that has a replica of the shard.
fn inspect_replicas<T>(
    sim: &Sim,
    shard: ShardId,
    inspect: impl Fn(&Replica) -> T,
) -> Vec<(usize, T)> {
    let mut results = Vec::new();
    for node in sim.running() {
        let mut world = sim.world();
        let database = world.kernel(node).cx().get_mut::<Database>();
        if let Some(replica) = database.replica_mut(shard) {
            results.push((node, inspect(replica)));
        }
    }
    results
}

struct Client<'a> {
    sim: &'a Sim,
    node: usize,
    stream: Stream,
    /// The last request and its outcome, as evidence.
    last_exchange: String,
}

impl Client<'_> {
    /// Like `ask`, but an error reply is a failure too.
    async fn call(&mut self, lines: &str) -> Result<Reply, String> {
        match self.ask(lines).await {
            None | Some(Reply::Error(_)) => Err(self.last_exchange.clone()),
            Some(reply) => Ok(reply),
        }
    }

    async fn exchange(&mut self, lines: &str) -> Result<Reply, String> {
        let request: String = lines.lines().map(encode).collect();
        self.stream.write(request.as_bytes()).await?;
        let mut received: Vec<u8> = Vec::new();
        loop {
            received.extend(self.stream.read(REPLY_TIMEOUT).await?);
            let mut rest = received.as_slice();
            let replies: Option<Vec<Reply>> =
                lines.lines().map(|_| Reply::read(&mut rest)).collect();
            if let Some(last) = replies.and_then(|mut all| all.pop()) {
                return Ok(last);
            }
        }
    }
}

impl Connection for Client<'_> {
    async fn ask(&mut self, lines: &str) -> Option<Reply> {
        let result = self.exchange(lines).await;
        let outcome = result.as_ref().map_or_else(String::clone, Reply::text);
        let request = lines.trim_end().replace('\n', "; ");
        self.last_exchange = format!("{request:.200} on machine {}: {outcome:.200}", self.node);
        self.sim.trace(&self.last_exchange);
        // A damaged disk may stop a replica. The checker would take that `ERR` for an invalid command.
        if outcome == BatchFailure::Stopped.text() {
            return None;
        }
        result.ok()
    }
}

/// Encodes a command as a RESP array, because inline commands must be short.
fn encode(line: &str) -> String {
    let mut command = format!("*{}\r\n", line.split(' ').count());
    for word in line.split(' ') {
        command += &format!("${}\r\n{word}\r\n", word.len());
    }
    command
}
