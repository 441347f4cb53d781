//! `cluster add` and `cluster join`: a machine joins without the cluster key.
//!
//! Valid tokens are stored in the system keyspace, so each can be consumed by only one machine.
//!
//! A joined node stores the cluster key with its settings, so that it can rejoin after the loss of Raft's log.

use super::admission::ensure_cluster_key;
use super::{Database, FieldCondition, Lookup, SystemResult, TableUpdate, update};
use crate::cluster::Cluster;
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;
use core::net::IpAddr;
use rayos_base::digest::Hex;
use rayos_base::oneshot::Receiver;
use rayos_base::report::Report;
use rayos_base::sort::IndirectSort;
use rayos_base::time::Duration;
use rayos_transport::{
    CLUSTER_PORT, ClusterSendError, JoinId, JoinOutcome, JoinToken, Key, PeerRejection, TokenId,
};
use serde::{Deserialize, Serialize};

const TOKEN_TTL_MS: u64 = 3_600_000;
/// The prefix of the table names for tokens; the token ID follows it. Each token is stored in its own table, which
/// expires.
const TABLE_PREFIX: &str = "join:";
const UNUSED: &str = "unused";
/// The timeout of a token operation. It covers the time that a node waits for a leader.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(16);
const JOIN_TIMEOUT: Duration = Duration::from_secs(12);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "raft",
    actions! {
        "add" [] "print the command with which one new machine can join, within an hour",
            ADMINISTER, mutating(token);
        "tokens" [] "list the join tokens that are still valid", ADMINISTER, mutating(tokens);
        "tokens delete" [required("TOKEN", ArgumentKind::Text)] "delete a join token", ADMINISTER, mutating(revoke);
        "join" [required("ADDRESS", ArgumentKind::Text), required("TOKEN", ArgumentKind::Text)]
            "join the cluster of the node at that address, with a token from there", ADMINISTER, mutating(join);
    },
)];

pub(super) const CREDENTIAL_LIST: &str = "join credential";

/// A pending check of the token that a joining machine has presented.
pub(super) struct JoinTokenCheck {
    guest: JoinId,
    pub result: Receiver<SystemResult>,
}

fn update_token(id: impl Display) -> TableUpdate {
    TableUpdate::new(&format!("{TABLE_PREFIX}{id}"))
}

pub(super) async fn create_token(cx: &mut TaskContext, id: TokenId) -> Result<(), Failure> {
    // A new cluster key has to reach the disk first.
    cx.wait_until(|kernel| kernel.get::<Cluster>().transport().is_some())
        .await;
    let create = update_token(Hex(&id)).put(UNUSED, "");
    update(cx, create.expire_after_ms(TOKEN_TTL_MS)).await?;
    Ok(())
}

/// An update that consumes the token; it succeeds only once.
pub(super) fn consume_token(id: impl Display) -> TableUpdate {
    update_token(id)
        .require(UNUSED, FieldCondition::Present)
        .delete(UNUSED)
}

impl Database {
    /// Consumes the tokens that machines have presented, and admits the machines whose token was valid.
    pub(super) fn check_tokens(&mut self, cluster: &mut Cluster) {
        let now = self.info.now;
        let checks = &mut self.token_checks;
        let Some(transport) = cluster.transport_mut() else {
            return;
        };
        checks.retain(|check| {
            let Some(result) = check.result.try_recv() else {
                return true;
            };
            let was_valid = result.ok().and_then(Result::ok);
            transport.on_token_checked(now, check.guest, was_valid);
            false
        });
        while !self.token_checks.is_full()
            && let Some((guest, token)) = transport.next_presented_token()
        {
            let result = self.update_table(consume_token(Hex(&token)));
            let _ = self.token_checks.push(JoinTokenCheck { guest, result });
        }
    }

    /// Fails if this node has data, and so cannot join another cluster.
    fn check_empty(&self) -> Result<(), Failure> {
        if self.running()?.replica.raft.is_log_empty() {
            Ok(())
        } else {
            Err("this node has data of its own; format its disk first: see storage format".into())
        }
    }

    fn has_joined(&self, durable_generation: u64) -> bool {
        let credential = self.credential.as_ref();
        let is_durable = credential.is_some_and(|it| it.generation <= durable_generation);
        let raft = self.running().map(|running| &running.replica.raft);
        is_durable && raft.is_ok_and(|raft| !raft.is_log_empty() && raft.leader_node().is_some())
    }
}

fn token(_: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let id = kernel.random_bytes();
    if kernel.get::<Cluster>().admission_code().is_some() {
        return Err("this node is blank; see cluster create and cluster code".into());
    }
    ensure_cluster_key(kernel)?;
    let own = kernel.get::<Network>().stack().peer_network();
    let own = own
        .ok_or("this machine has no address yet; see net")?
        .address;
    Ok(CommandOutcome::wait(TOKEN_TIMEOUT, async move |mut cx| {
        create_token(&mut cx, id).await?;
        // Only now has this node applied every earlier rotation of the cluster key.
        let token = cx.with(|kernel, _| {
            kernel
                .get::<Cluster>()
                .transport()
                .map(|it| it.join_token(id))
        });
        let token = token.ok_or(ClusterSendError::NoCluster)?;
        cx.print_line(format_args!("cluster join {own} {token}"));
        Ok(())
    }))
}

fn tokens(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(TOKEN_TIMEOUT, async move |mut cx| {
        update(&mut cx, TableUpdate::default()).await?;
        cx.with(|kernel, report| {
            let names = kernel
                .get::<Database>()
                .running()?
                .replica
                .state
                .table_names();
            let mut ids: Vec<_> = names
                .filter_map(|name| name.strip_prefix(TABLE_PREFIX))
                .collect();
            ids.sort_indirect();
            let mut table = report.table("tokens", columns![id]);
            for id in ids {
                table.row(cells! { id });
            }
            Ok(())
        })
    }))
}

/// Revokes a token. The argument is either the whole token or its ID, which is the part before the dot.
fn revoke(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let id = call.text(0).and_then(|token| token.split('.').next());
    let id = String::from(id.unwrap_or_default());
    Ok(CommandOutcome::wait(TOKEN_TIMEOUT, async move |mut cx| {
        if !update(&mut cx, consume_token(&id)).await? {
            return Err("no such token; see cluster tokens".into());
        }
        cx.print_line(format_args!("revoked token {id}"));
        Ok(())
    }))
}

fn join(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let address: IpAddr = call
        .text(0)
        .and_then(|text| text.parse().ok())
        .ok_or("invalid ADDRESS; expected a member's IP address, such as 10.77.0.1; cluster add on a member shows it")?;
    let token = call.text(1).and_then(JoinToken::parse);
    let token =
        token.ok_or("invalid join token; get one with cluster add on a member of the cluster")?;

    Ok(CommandOutcome::wait(JOIN_TIMEOUT, async move |mut cx| {
        cx.wait_until(|kernel| !kernel.get::<Storage>().is_preparing())
            .await;

        let outcome = cx.request(|kernel, reply| {
            // A blank machine may have booted with a cluster key that has been replaced since.
            if kernel.get::<Cluster>().node_id().is_some()
                && kernel.get::<Database>().check_empty().is_err()
            {
                return Err("this machine already belongs to a cluster; see status. A removed node needs a newly formatted disk".into());
            }
            kernel.get::<Cluster>().node_id_for_join()?;
            kernel.get::<Database>().check_empty()?;
            kernel.with(|cluster: &mut Cluster, kernel| {
                Ok::<_, Failure>(cluster.request_key(kernel, address, &token, reply)?)
            })
        });
        let key = match outcome.await? {
            JoinOutcome::Admitted(key) => key,
            outcome => return Err(reason(outcome, address)),
        };

        cx.with(|kernel, _| {
            kernel.config.generation += 1;
            kernel.get_mut::<Database>().credential = Some(ClusterCredential {
                key,
                contact: address,
                overrides_setting: kernel.get::<Cluster>().node_id().is_some(),
                generation: kernel.config.generation,
            });
        });

        let has_joined = |kernel: &KernelContext| {
            let durable_generation = kernel.config.durable_generation;
            kernel.get::<Database>().has_joined(durable_generation)
        };
        cx.wait_until(|kernel| has_joined(kernel)).await;
        if !cx.with(|kernel, _| has_joined(kernel)) {
            return Err("this node has the cluster key now, but no leader has added it yet; see raft status".into());
        }
        cx.print_line(format_args!("joined the cluster; see raft nodes"));
        Ok(())
    }))
}

fn reason(outcome: JoinOutcome, address: IpAddr) -> Failure {
    match outcome {
        JoinOutcome::Rejected(PeerRejection::BadToken) => {
            "the token is wrong, used or expired; get a new one with cluster add on a member of the cluster".into()
        }
        JoinOutcome::Rejected(PeerRejection::DuplicateNodeId) => {
            "this node's number is already in use in the cluster; boot with another node=NUMBER".into()
        }
        JoinOutcome::Rejected(_) => Failure::new(format_args!("{address} runs an incompatible version of RayOS; update the older node")),
        _ => Failure::new(format_args!(
            "no node of a cluster answers at {address}; it needs UDP port {CLUSTER_PORT}"
        )),
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct ClusterCredential {
    pub key: Key,
    /// The address of a node to contact directly, in case broadcasts do not reach the cluster.
    pub contact: IpAddr,
    /// Whether the node joined although it had a key. Otherwise a `cluster-key=` that is added later takes precedence.
    pub overrides_setting: bool,
    /// The generation of the settings that saves the credential. The node joins only once that is durable.
    #[serde(skip)]
    pub generation: u64,
}
