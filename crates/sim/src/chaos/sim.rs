//! The handle through which tasks reach the world, its clock and its random numbers.
//!
//! A `node` is the index of a machine in the world, and its port on the LAN. Texts call it "machine N", because
//! "node N" is the number that the cluster has given it.

use super::client::ClientHost;
use super::console::Console;
use super::executor::Timers;
use super::{Options, Outcome, Setting, machines};
use crate::World;
use crate::dhcp::DhcpHost;
use crate::guest::Witness;
use crate::segment::Segment;
use rayos_base::digest::sha256;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::rc::Rc;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A seed leaves out one in this many kinds of faults and of admin actions.
const DISABLED_ONE_IN: u8 = 3;

pub(crate) struct Sim {
    seed: u64,
    pub(super) options: Options,
    world: RefCell<World>,
    lan: Segment,
    pub(super) witness: Witness,
    prng: RefCell<Prng>,
    pub(super) timers: Rc<Timers>,
    pub(super) client: Rc<RefCell<ClientHost>>,
    /// Without a DHCP server, the machines have fixed addresses.
    pub(super) dhcp_host: RefCell<Option<DhcpHost>>,
    pub(super) consoles: Vec<RefCell<Console>>,
    pub(super) outcome: RefCell<Outcome>,
    /// The end of the span of load and faults.
    pub(super) running_until: Cell<Instant>,
    members: RefCell<BTreeSet<usize>>,
    node_ids: RefCell<Vec<u64>>,
    is_redundancy_claimed: Rc<Cell<bool>>,
    /// The name of the workload that is being polled.
    actor: Cell<&'static str>,
}

/// The exclusive right to destroy one node's data. Dropping it releases it.
pub(crate) struct Claim(Rc<Cell<bool>>);

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

impl Sim {
    pub fn new(seed: u64, options: &Options) -> Self {
        let mut prng = Prng::new(!seed);
        let lan = Segment::new(prng.next_u64());
        let witness = Witness::default();
        let machines = match options.setting {
            Setting::Everything => machines::choose(seed, &lan),
            Setting::Home => machines::choose_for_home(seed, &lan, &witness),
        };
        let world = World::new(machines);
        let client = ClientHost::new(&lan, prng.next_u64());
        let count = world.node_count();
        Self {
            seed,
            options: options.clone(),
            world: RefCell::new(world),
            lan,
            witness,
            prng: RefCell::new(prng),
            timers: Rc::default(),
            client: Rc::new(RefCell::new(client)),
            dhcp_host: RefCell::default(),
            consoles: (0..count).map(|_| RefCell::default()).collect(),
            outcome: RefCell::default(),
            running_until: Cell::new(Instant::FAR_FUTURE),
            members: RefCell::default(),
            node_ids: RefCell::new(vec![0; count]),
            is_redundancy_claimed: Rc::default(),
            actor: Cell::new("sim"),
        }
    }

    /// The borrow must end before an `await`, and before any method that takes or returns a node.
    pub fn world(&self) -> RefMut<'_, World> {
        self.world.borrow_mut()
    }

    pub fn lan(&self) -> &Segment {
        &self.lan
    }

    pub fn now(&self) -> Instant {
        self.timers.now()
    }

    /// The true time, whatever the nodes' clocks show.
    pub fn wall_time(&self) -> WallTime {
        machines::CLOCK_ORIGIN + self.now().since(Instant::ZERO)
    }

    /// Whether the span of load and faults has not ended yet.
    pub fn is_running(&self) -> bool {
        self.now() < self.running_until.get()
    }

    /// Whether this run has a kind of fault or admin action. Kinds can mask each other, so each seed has only some.
    pub fn is_enabled(&self, kind: &'static str) -> bool {
        let mut outcome = self.outcome.borrow_mut();
        *outcome.kinds.entry(kind).or_insert_with(|| {
            let digest = sha256(&[&self.seed.to_le_bytes(), kind.as_bytes()]);
            let is_drawn = !digest[0].is_multiple_of(DISABLED_ONE_IN);
            self.options.has_kind(kind).unwrap_or(is_drawn)
        })
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.prng.borrow_mut().below(bound)
    }

    pub fn one_in(&self, of: u64) -> bool {
        self.prng.borrow_mut().one_in(of)
    }

    /// `of` must not be empty.
    #[track_caller]
    pub fn pick<T: Clone>(&self, of: &[T]) -> T {
        of[self.below(of.len() as u64) as usize].clone()
    }

    pub fn bytes(&self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.prng.borrow_mut().fill(&mut bytes);
        bytes
    }

    pub async fn sleep(&self, span: Duration) {
        self.timers.sleep(span).await;
    }

    pub async fn sleep_up_to(&self, span: Duration) {
        let nanos = self.below(span.as_nanos());
        self.sleep(Duration::from_nanos(nanos)).await;
    }

    /// Waits until `probe` returns something. It is called after every step of the world, so it must be cheap.
    pub async fn until<T>(&self, within: Duration, probe: impl FnMut() -> Option<T>) -> Option<T> {
        self.timers.until(within, probe).await
    }

    /// Repeats `attempt` until it succeeds. Returns its last error when the time is up.
    pub async fn retry<T>(
        &self,
        within: Duration,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, String> {
        let deadline = self.now() + within;
        loop {
            let result = attempt().await;
            if result.is_ok() || self.now() >= deadline {
                return result;
            }
            self.sleep(RETRY_INTERVAL).await;
        }
    }

    pub fn add_member(&self, node: usize, id: u64) {
        self.trace(format_args!("machine {node} is node {id}"));
        self.members.borrow_mut().insert(node);
        self.node_ids.borrow_mut()[node] = id;
    }

    pub fn remove_member(&self, node: usize) {
        self.trace(format_args!("machine {node} is no longer a member"));
        self.members.borrow_mut().remove(&node);
    }

    pub fn members(&self) -> Vec<usize> {
        self.members.borrow().iter().copied().collect()
    }

    /// The machines that are not members.
    pub fn spares(&self) -> Vec<usize> {
        let members = self.members();
        let machines = 0..self.consoles.len();
        machines.filter(|node| !members.contains(node)).collect()
    }

    /// The members that have power.
    pub fn running(&self) -> Vec<usize> {
        let mut members = self.members();
        members.retain(|node| self.is_up(*node));
        members
    }

    pub fn any_member(&self) -> usize {
        self.pick(&self.members())
    }

    pub fn is_up(&self, node: usize) -> bool {
        self.world().has_power(node)
    }

    pub fn is_frozen(&self, node: usize) -> bool {
        self.world().is_paused(node)
    }

    /// Changes whenever the node's kernel is replaced.
    pub fn boots(&self, node: usize) -> u64 {
        self.world().boot_count(node)
    }

    /// The number that commands take. A former member keeps its last one.
    pub fn node_id(&self, node: usize) -> u64 {
        self.node_ids.borrow()[node]
    }

    pub fn address(&self, node: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, node as u8 + 1)
    }

    pub fn crash(&self, node: usize) {
        self.trace(format_args!("machine {node} loses power"));
        self.world().pause(node, Duration::ZERO);
        self.world().crash(node);
    }

    pub fn restart(&self, node: usize) {
        self.trace(format_args!("machine {node} boots"));
        self.world().pause(node, Duration::ZERO);
        self.world().restart(node);
    }

    pub fn freeze(&self, node: usize, span: Duration) {
        self.trace(format_args!("machine {node} freezes for {span}"));
        self.world().pause(node, span);
    }

    /// The holder waits for `is_whole` before it destroys data, and again before it drops the claim.
    pub fn claim_redundancy(&self) -> Option<Claim> {
        let was_claimed = self.is_redundancy_claimed.replace(true);
        (!was_claimed).then(|| Claim(self.is_redundancy_claimed.clone()))
    }

    /// Runs `task`, and attributes its trace lines and counts to `actor`.
    pub async fn act_as<T>(&self, actor: &'static str, task: impl Future<Output = T>) -> T {
        let mut task = pin!(task);
        poll_fn(|cx| {
            let outer = self.actor.replace(actor);
            let poll = task.as_mut().poll(cx);
            self.actor.set(outer);
            poll
        })
        .await
    }

    pub fn trace(&self, text: impl Display) {
        let line = format!("{} {}: {text}\n", self.now(), self.actor.get());
        if self.options.prints_trace {
            print!("{line}");
        }
        self.outcome.borrow_mut().trace.push_str(&line);
    }

    /// Counts something that the calling workload has achieved.
    pub fn count(&self, event: &'static str) {
        let mut outcome = self.outcome.borrow_mut();
        let counts = outcome.counts.entry(self.actor.get()).or_default();
        *counts.entry(event).or_default() += 1;
    }

    pub fn count_of(&self, workload: &str, event: &str) -> u64 {
        let outcome = self.outcome.borrow();
        let count = outcome.counts.get(workload).and_then(|it| it.get(event));
        count.copied().unwrap_or(0)
    }

    /// Records a finding. The run goes on.
    pub fn fail(&self, check: &'static str, text: impl Display) {
        self.trace(format_args!("FINDING {check}: {text}"));
        let check = format!("{}: {check}", self.actor.get());
        self.outcome
            .borrow_mut()
            .add_finding(self.now(), check, text.to_string());
    }
}
