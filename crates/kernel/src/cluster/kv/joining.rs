//! `raft token` and `raft join`: a machine joins without the cluster key.
//!
//! Tokens that are still good are in the system keyspace, where only one machine can take each of them.

use super::{Condition, Credential, Database, SystemResult, Update, update};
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
use rayos_base::oneshot::Answer;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_peer::{CLUSTER_PORT, GuestId, JoinToken, Outcome, Refusal, Refused};

const TOKEN_TTL_MS: u64 = 3_600_000;
/// Each token is a table that expires, named by this prefix and its ID, with one field.
const TABLE_PREFIX: &str = "join:";
const UNUSED: &str = "unused";
/// As long as a node waits for a leader.
const TOKEN_MAX: Duration = Duration::from_secs(16);
const JOIN_MAX: Duration = Duration::from_secs(12);

pub const ROWS: Rows = &[more(
    "raft",
    &[
        action(
            "token",
            "show the command with which a new machine joins this cluster, once and within an hour",
            &[],
            ADMINISTER,
            change(token),
        ),
        action(
            "tokens",
            "list the join tokens that are still valid",
            &[],
            ADMINISTER,
            change(tokens),
        ),
        action(
            "revoke",
            "revoke a join token",
            &[required("TOKEN", Word::Text)],
            ADMINISTER,
            change(revoke),
        ),
        action(
            "join",
            "join the cluster of the node at that address, with a token from there",
            &[
                required("ADDRESS", Word::Text),
                required("TOKEN", Word::Text),
            ],
            ADMINISTER,
            change(join),
        ),
    ],
)];

/// A machine waits until its token was taken out of the data.
pub struct Check {
    guest: GuestId,
    answer: Answer<SystemResult>,
}

impl Check {
    pub fn has_ended(&self) -> bool {
        self.answer.has_come()
    }
}

fn update_token(id: impl Display) -> Update {
    Update::new(&format!("{TABLE_PREFIX}{id}"))
}

/// Succeeds once for each token.
fn take_token(id: impl Display) -> Update {
    update_token(id)
        .require(UNUSED, Condition::Present)
        .delete(UNUSED)
}

impl Database {
    /// Takes tokens that machines have shown out of the data, and lets those in that were there.
    pub(super) fn check_tokens(&mut self, cluster: &mut Cluster) {
        let (now, checks) = (self.facts.now, &mut self.checks);
        let Some(transport) = cluster.transport_mut() else {
            return;
        };
        checks.retain(|check| {
            let Some(answer) = check.answer.take() else {
                return true;
            };
            let was_good = answer.ok().and_then(Result::ok);
            transport.on_token_checked(now, check.guest, was_good);
            false
        });
        while !self.checks.is_full()
            && let Some((guest, token)) = transport.next_shown_token()
        {
            let answer = self.update(take_token(Hex(&token)));
            let _ = self.checks.push(Check { guest, answer });
        }
    }

    /// Could this node become a member of another cluster?
    fn check_empty(&self) -> Result<(), Failure> {
        match self.running()?.replica.raft.is_empty() {
            true => Ok(()),
            false => Err(
                "this node has data of its own; format its disk first: see storage format".into(),
            ),
        }
    }

    fn is_member(&self) -> bool {
        let is_safe = self.credential.as_ref().is_some_and(Credential::is_safe);
        let raft = self.running().map(|running| &running.replica.raft);
        is_safe && raft.is_ok_and(|raft| !raft.is_empty() && raft.leader_node().is_some())
    }
}

fn token(_: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let id = around.seed();
    let transport = around.get::<Cluster>().transport();
    let token = transport.ok_or(Refused::NoCluster)?.join_token(id);
    let own = around.get::<Network>().neighbourhood();
    let own = own
        .ok_or("this machine has no address yet; see net")?
        .address;
    Ok(Then::wait(TOKEN_MAX, async move |mut cx| {
        let create = update_token(Hex(&id)).put(UNUSED, "");
        update(&mut cx, create.expire_after_ms(TOKEN_TTL_MS)).await?;
        cx.say(format_args!("raft join {own} {token}"));
        Ok(())
    }))
}

fn tokens(_: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    Ok(Then::wait(TOKEN_MAX, async move |mut cx| {
        update(&mut cx, Update::default()).await?;
        cx.with(|around, report| {
            let names = around
                .get::<Database>()
                .running()?
                .replica
                .state
                .table_names();
            let mut ids: Vec<_> = names
                .filter_map(|name| name.strip_prefix(TABLE_PREFIX))
                .collect();
            ids.sort_unstable();
            let mut table = report.table("tokens", columns![id]);
            for id in ids {
                table.row(cells! { id });
            }
            Ok(())
        })
    }))
}

/// Takes a whole token, or its ID: the part before the dot.
fn revoke(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let id = call.text(0).and_then(|token| token.split('.').next());
    let id = String::from(id.unwrap_or_default());
    Ok(Then::wait(TOKEN_MAX, async move |mut cx| {
        if !update(&mut cx, take_token(&id)).await? {
            return Err("no such token; see raft tokens".into());
        }
        cx.say(format_args!("revoked token {id}"));
        Ok(())
    }))
}

fn join(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let address: IpAddr = call
        .text(0)
        .and_then(|text| text.parse().ok())
        .ok_or("ADDRESS is that of a node, such as 10.77.0.1; raft token shows it there")?;
    let token = call.text(1).and_then(JoinToken::parse);
    let token =
        token.ok_or("this is not a token; raft token shows one on a node of the cluster")?;
    Ok(Then::wait(JOIN_MAX, async move |mut cx| {
        cx.until(|around| !around.get::<Storage>().is_preparing())
            .await;
        let outcome = cx.ask(|around, reply| {
            around.get::<Cluster>().number_to_join()?;
            around.get::<Database>().check_empty()?;
            around.with(|cluster: &mut Cluster, around| {
                Ok::<_, Failure>(cluster.ask_for_key(around, (address, &token), reply)?)
            })
        });
        let key = match outcome.await? {
            Outcome::Admitted(key) => key,
            outcome => return Err(reason(outcome, address)),
        };
        cx.with(|around, _| {
            around.get_mut::<Database>().credential = Some(Credential::new(key, address));
        });
        cx.until(|around| around.get::<Database>().is_member())
            .await;
        if !cx.with(|around, _| around.get::<Database>().is_member()) {
            return Err("this node has the cluster key now, but no leader has added it yet; see raft status".into());
        }
        cx.say(format_args!("joined the cluster; see raft nodes"));
        Ok(())
    }))
}

fn reason(outcome: Outcome, address: IpAddr) -> Failure {
    match outcome {
        Outcome::Refused(Refusal::BadToken) => {
            "the token is wrong, used or expired; raft token shows a new one on a node of the cluster".into()
        }
        Outcome::Refused(Refusal::NumberTaken) => {
            "another node has the number of this machine; boot it with another node=NUMBER".into()
        }
        Outcome::Refused(_) => Failure::new(format_args!("{address} has another version of RayOS")),
        _ => Failure::new(format_args!(
            "no node of a cluster answers at {address}; it needs UDP port {CLUSTER_PORT}"
        )),
    }
}
