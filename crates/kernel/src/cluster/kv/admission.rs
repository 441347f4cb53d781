//! `cluster admit` and `cluster code`: a cluster grows without boot settings.
//!
//! An installed node without `node=` is blank, which means that Raft's log is empty, until it creates a cluster or is
//! admitted to one. The node that creates a cluster is node 1, and chooses the key when it first admits another.
//!
//! Invariant: only a blank node changes its number, so an admission discards no data.

use super::bootstrap::ClusterBootstrap;
use super::join::{consume_token, create_token};
use super::shards::RecoveredReplicas;
use super::{Database, FieldCondition, Lookup, Stage, TableUpdate, update};
use crate::cluster::Cluster;
use crate::subsystem::*;
use alloc::format;
use rayos_base::digest::Hex;
use rayos_base::oneshot::channel;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_transport::{AdmissionCode, ClusterSendError, TokenId};

const INVITATIONS: usize = 60;
const INVITATION_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// It covers the probe, the invitations, and waiting for a leader.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a number stays reserved for a node that has the key, but went off before the leader added it.
const RESERVATION_TTL_MS: u64 = 7 * 24 * 3_600_000;
const RESERVED: &str = "reserved";
const NEW: Argument = flag("--new");
const UNKNOWN_CODE: &str = "no blank node on this network has that code; check that the node is on, and type cluster code there";

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "cluster",
    actions! {
        "admit" [required("CODE", ArgumentKind::Text)] "add the blank node whose screen shows this code",
            ADMINISTER, mutating(admit);
        "code" [NEW] "print the command that admits this blank node; --new replaces its code", ADMINISTER, mutating(show_code);
    },
)];

impl Database {
    /// Takes the node's number from its disk. This is only for nodes without `node=`.
    pub(super) fn follow_enrollment(&mut self, cx: &KernelContext, is_enrollable: bool) {
        let enrollment = cx.config.enrollment.filter(|_| is_enrollable);
        let was_standalone = self.info.is_standalone;
        self.info.is_standalone = enrollment.is_none();
        self.info.number = enrollment.map_or(1, |it| it.node);
        self.info.bootstrap_nodes = if is_enrollable { None } else { Some(1) };
        if was_standalone
            && enrollment.is_some()
            && let Stage::Running(running) = &mut self.stage
        {
            if running.replica.raft.is_log_empty() {
                // Start again under the new number.
                self.stage = Stage::Recovering(RecoveredReplicas::default());
            } else {
                running.bootstrap = ClusterBootstrap::new(None, false, running.bootstrap.quota());
            }
        }
    }
}

/// Makes an installed node without a cluster key the first node of a cluster. Fails if a node can have no key.
pub(super) fn ensure_cluster_key(cx: &mut KernelContext) -> Result<(), Failure> {
    let cluster = cx.get::<Cluster>();
    if cluster.transport().is_some() || cx.config.enrollment.is_some() {
        return Ok(());
    }
    if !cluster.is_on_standby() {
        return Err(ClusterSendError::NoCluster.into());
    }
    let raft = &mut cx.get_mut::<Database>().running_mut()?.replica.raft;
    if raft.is_log_empty() {
        raft.bootstrap(&[raft.local_member()])?;
    }
    let key = cx.random_bytes();
    cx.with(|cluster: &mut Cluster, cx| cluster.enroll(cx, Enrollment { node: 1, key }));
    Ok(())
}

fn show_code(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    if call.has(NEW) {
        cx.with(|cluster: &mut Cluster, cx| cluster.renew_admission_code(cx));
    }

    let code = cx.get::<Cluster>().admission_code();
    let code =
        code.ok_or("only a newly installed node without node= has a code; see help cluster")?;
    report.text("").line(format_args!("cluster admit {code}"));
    Ok(CommandOutcome::Done)
}

fn admit(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let code = call.text(0).and_then(AdmissionCode::parse);
    let code = code.ok_or("invalid CODE; type all of it as the blank node's screen shows it")?;
    let cluster = cx.get::<Cluster>();
    if cluster.admission_code() == Some(code) {
        return Err("this is this node's own code; type the command on another node".into());
    }
    let was_blank = cluster.admission_code().is_some();
    let id: TokenId = cx.random_bytes();
    Ok(CommandOutcome::wait(
        ADMIT_TIMEOUT,
        async move |mut task| {
            // Creating a cluster cannot be undone, so do not do it in vain.
            if was_blank {
                probe(&mut task, code).await?;
            }
            task.with(|cx, _| ensure_cluster_key(cx))?;
            let mut result = invite(&mut task, code, id).await;
            if was_blank && let Err(failure) = &mut result {
                failure.text.push_str(
                    ". This node is now a cluster of its own; to join another, install it again",
                );
            }
            result
        },
    ))
}

/// Waits until another blank node proves that it has `code`.
async fn probe(task: &mut TaskContext, code: AdmissionCode) -> Result<(), Failure> {
    let (reply, answer) = channel();
    task.with(|cx, _| {
        let probe = code.probe(cx.random_bytes());
        if let Some(standby) = cx.get_mut::<Cluster>().standby_mut() {
            standby.start_probe(probe, reply);
        }
        cx.wake_all();
    });
    let deadline = task.with(|cx, _| cx.now() + PROBE_TIMEOUT);
    // The channel also becomes ready if this node enters a cluster meanwhile, and so has nothing to lose.
    while !answer.is_ready() {
        if task.with(|cx, _| cx.now() >= deadline) {
            return Err(UNKNOWN_CODE.into());
        }
        task.sleep(INVITATION_INTERVAL).await;
    }
    Ok(())
}

async fn invite(task: &mut TaskContext, code: AdmissionCode, id: TokenId) -> Result<(), Failure> {
    create_token(task, id).await?;
    let node = reserve_number(task).await?;
    for _ in 0..INVITATIONS {
        task.with(|cx, _| {
            let now = cx.now();
            if let Some(transport) = cx.get_mut::<Cluster>().transport_mut() {
                transport.invite(now, &code, id, node);
            }
        });
        task.sleep(INVITATION_INTERVAL).await;
        if task.with(|cx, _| is_member(cx, node)) {
            task.print_line(format_args!("admitted node {node}; see cluster nodes"));
            return Ok(());
        }
    }
    let was_unused = update(task, consume_token(Hex(&id))).await?;
    if !was_unused {
        return Err(format_args!(
            "node {node} has answered, but is not a member yet; see cluster nodes"
        )
        .into());
    }
    update(task, reservation(node).delete(RESERVED)).await?;
    Err(UNKNOWN_CODE.into())
}

fn is_member(cx: &KernelContext, node: u8) -> bool {
    let mut members = cx.get::<Database>().member_roles();
    members.any(|(member, _)| member == node)
}

/// Whether a node has this number, or had it before its removal.
fn is_taken(cx: &KernelContext, node: u8) -> bool {
    let cluster = cx.get::<Cluster>();
    is_member(cx, node)
        || cluster.keyring().nodes.contains_key(&node)
        || cluster.joined_nodes().contains(&node)
}

fn reservation(node: u8) -> TableUpdate {
    TableUpdate::new(&format!("admit:{node}"))
}

/// Reserves the lowest free number in the store, so that concurrent admissions get different ones.
async fn reserve_number(task: &mut TaskContext) -> Result<u8, Failure> {
    for node in 2..=254 {
        if task.with(|cx, _| is_taken(cx, node)) {
            continue;
        }
        let reserve = reservation(node)
            .require(RESERVED, FieldCondition::Absent)
            .put(RESERVED, "")
            .expire_after_ms(RESERVATION_TTL_MS);
        if update(task, reserve).await? {
            return Ok(node);
        }
    }
    Err("all node numbers have been used".into())
}
