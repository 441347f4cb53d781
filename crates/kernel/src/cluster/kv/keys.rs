//! Keeps the cluster's keyring in line with Raft's membership.
//!
//! Each member registers its own key, once that is on its disk. The leader records who is a member, and replaces the
//! shared secrets when one has left. It keeps no state, so the next leader completes what a power cut has interrupted.

use super::{Database, Lookup};
use crate::cluster::Cluster;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::digest::{Hex, sha256};
use rayos_base::oneshot::Receiver;
use rayos_base::report::Report;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_config::Configuration;
use rayos_tls::{AuthorityOrigin, AuthoritySecret};
use rayos_transport::{ClusterKeyring, ClusterSendError, Key, RotationReason};

const CHECK_PERIOD: Duration = Duration::from_millis(100);
/// The pause after the store has refused a change.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "cluster",
    actions! {
        "keys" [] "list the fingerprints of the nodes' keys", READ_ONLY, read_only(keys);
        "rotate-key" [] "replace the cluster key; cluster-key= and unused join tokens no longer admit a machine",
            ADMINISTER, mutating(rotate_key);
    },
)];

#[derive(Default)]
pub(super) struct KeyMaintenance {
    task: Option<Receiver<Result<(), Failure>>>,
    /// There is no deadline for this time, because a member ticks at least once a second.
    check_at: Instant,
    /// Why a pending rotation cannot be carried out.
    pub obstacle: Option<String>,
}

impl Database {
    /// The members' identities by node; `None` during a change, or if this node is not one of them.
    fn member_identities(&self) -> Option<SortedMap<u8, u64>> {
        let raft = &self.running().ok()?.replica.raft;
        let members = raft.membership();
        if members.is_joint() || !members.contains(raft.local_member()) {
            return None;
        }
        let all = members
            .member_configs()
            .iter()
            .map(|it| (it.member.node.0, it.member.identity));
        Some(all.collect())
    }

    fn rotation_obstacle(&self, keyring: &ClusterKeyring) -> Option<String> {
        let members = self.member_identities()?;
        if let Some(node) = keyring.unregistered(&members).next() {
            return Some(format!(
                "node {node} has not registered a key yet; start, update or remove it"
            ));
        }
        let shards = self.running().ok()?.sharding.shards.as_ref()?;
        let shard = shards
            .hub()
            .shard_that_needs_others(&|node| members.contains_key(&node))?;
        Some(format!(
            "shard {shard} still needs a removed node; see shard list"
        ))
    }

    /// Makes the changes that are up to this node. New secrets are derived from `seed`.
    fn update_keyring(
        &self,
        config: &mut Configuration,
        cx: &KernelContext,
        mut keyring: ClusterKeyring,
        seed: &Key,
    ) -> Option<()> {
        let cluster = cx.get::<Cluster>();
        let members = self.member_identities()?;
        let transport = cluster.transport()?;
        let before = keyring.clone();

        if let Some(key) = cluster.durable_public_key(cx) {
            keyring.register(
                transport.node(),
                *members.get(&transport.node())?,
                Some(key),
            );
        }

        let hosts = &cx.boot_view().config.hosts;
        if hosts.is_empty() {
            keyring.api_hosts.remove(&transport.node());
        } else {
            let names = hosts.iter().map(|it| String::from(it.as_str()));
            keyring.api_hosts.insert(transport.node(), names.collect());
        }

        if self.is_leader() {
            keyring.set_members(&members);
            let old = *transport.cluster_key();
            let new = sha256(&[b"cluster key", seed]);
            let rotation = if self.rotation_obstacle(&keyring).is_none() {
                keyring.maybe_rotate(&members, old, new)
            } else {
                None
            };

            let is_removal = rotation == Some(RotationReason::Removal);
            if is_removal || keyring.host_key_seed.is_none() {
                keyring.host_key_seed = Some(sha256(&[b"ssh host key", seed]));
            }
            if is_removal || !config.contains::<AuthoritySecret>("") {
                config.put(
                    "",
                    &AuthoritySecret::new(
                        sha256(&[b"authority", seed]),
                        AuthorityOrigin::Generated,
                    ),
                );
            }
        }

        if keyring == before {
            return None;
        }
        config.put("", &keyring);
        Some(())
    }

    pub(super) fn maintain_keys(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if self.info.is_standalone || now < self.keys.check_at {
            return;
        }
        self.keys.check_at = now + CHECK_PERIOD;

        let transport = cx.get_mut::<Cluster>().transport_mut();
        let was_removed = transport.is_some_and(|it| it.take_removal_notice());
        if was_removed && let Ok(running) = self.running_mut() {
            running.replica.raft.on_revoked(now);
        }

        let keyring = cx.get::<Cluster>().keyring();
        self.keys.obstacle = keyring
            .pending_rotation
            .and_then(|_| self.rotation_obstacle(keyring));

        if self.keys.task.as_ref().is_some_and(|task| task.is_ready()) {
            self.keys.task = None;
        }
        // Without `is_shared`, a change would take effect here before the cluster has committed it.
        if self.keys.task.is_some() || !self.has_leader() || !cx.config.is_shared {
            return;
        }

        let mut draft = cx.config.current().clone();
        self.update_keyring(&mut draft, cx, keyring.clone(), &Key::default());
        if draft == *cx.config.current() {
            return;
        }

        // Followers take turns, because only one of several concurrent changes is committed.
        let members = if self.is_leader() {
            SortedMap::new()
        } else {
            self.member_identities().unwrap_or_default()
        };
        let turn = keyring
            .unregistered(&members)
            .take_while(|it| *it < self.info.number)
            .count();

        let seed = cx.random_bytes();
        self.keys.task = Some(cx.start_task(CONFIGURE_TIMEOUT, async move |mut task| {
            task.sleep(Duration::from_nanos(CHECK_PERIOD.as_nanos() * turn as u64))
                .await;
            let mut edit = |config: &mut Configuration, cx: &KernelContext| {
                let keyring = config.singleton();
                cx.get::<Self>().update_keyring(config, cx, keyring, &seed);
                Ok(String::new())
            };
            if ConfigChange::by_kernel("cluster keys")
                .commit(&mut task, &mut edit)
                .await
                .is_err()
            {
                task.sleep(RETRY_INTERVAL).await;
            }
            Ok(())
        }));
    }
}

/// Waits until a node that Raft is removing is locked out, and reports the outcome.
pub(crate) async fn report_removal(task: &mut TaskContext, node: u8) {
    let is_revoked = |cx: &KernelContext| {
        cx.get::<Cluster>()
            .keyring()
            .nodes
            .get(&node)
            .is_some_and(|it| it.is_revoked)
    };
    // The removed node itself never sees the new keyring.
    task.wait_until(|cx| is_revoked(cx) || cx.get::<Database>().info.number == node)
        .await;
    let outcome = task.with(|cx, _| {
        if is_revoked(cx) {
            "was removed; the cluster key and the authority are new, see tls authority"
        } else {
            "is being removed, and is not locked out yet; see cluster keys on a remaining node"
        }
    });
    task.print_line(format_args!("node {node} {outcome}"));
}

fn rotate_key(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    cx.get::<Cluster>()
        .transport()
        .ok_or(ClusterSendError::NoCluster)?;
    cx.get::<Database>().check_running()?;

    let change = ConfigChange::by_caller(call, cx);
    Ok(CommandOutcome::wait(
        CONFIGURE_TIMEOUT,
        async move |mut task| {
            let mut rotations = 0;
            let mut request = |config: &mut Configuration, cx: &KernelContext| {
                let database = cx.get::<Database>();
                let mut keyring = config.singleton::<ClusterKeyring>();
                database.member_identities().ok_or(
                    "this node is not a member, or the members are changing; see raft nodes",
                )?;
                if let Some(obstacle) = database.rotation_obstacle(&keyring) {
                    return Err(obstacle.into());
                }
                keyring
                    .pending_rotation
                    .get_or_insert(RotationReason::Requested);
                rotations = keyring.rotations;
                config.put("", &keyring);
                Ok(String::new())
            };
            change.commit(&mut task, &mut request).await?;

            let is_done = |cx: &KernelContext| cx.get::<Cluster>().keyring().rotations > rotations;
            task.wait_until(is_done).await;
            if !task.with(|cx, _| is_done(cx)) {
                return Err("the rotation is still pending; see cluster keys".into());
            }
            task.print_line(format_args!(
                "replaced the cluster key; new machines join with cluster add"
            ));
            Ok(())
        },
    ))
}

fn keys(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let cluster = cx.get::<Cluster>();
    let keyring = cluster.keyring();
    let mut table = report.table("nodes", columns![node state session fingerprint]);
    for (&node, registration) in &keyring.nodes {
        let state = match registration.public_key {
            _ if registration.is_revoked => "revoked",
            Some(_) => "registered",
            None => "no key yet",
        };
        let session = cluster
            .peers()
            .find(|it| it.node == node)
            .and_then(|it| it.auth);
        let fingerprint = registration
            .public_key
            .map(|it| Hex(&sha256(&[&it])[..16]).to_string());
        table.row(
            cells! { node, state, session.map_or("none", |it| it.name()), fingerprint.as_deref() },
        );
    }

    let mut fields = report.fields("cluster key");
    fields.count("rotations", keyring.rotations);
    if keyring.pending_rotation.is_some() {
        fields.text(
            "pending",
            cx.get::<Database>()
                .keys
                .obstacle
                .as_deref()
                .unwrap_or("waiting for the leader"),
        );
    }
    Ok(())
}
