//! `cluster rescue`: one survivor becomes a new cluster with its data.
//!
//! The node first notes on its disk that a rescue has begun. It then takes over the store, distributed storage and
//! the notary, replaces the keys, and deletes the note. Each step can be repeated, so after a power cut it starts over.
//!
//! Invariant: from before its data departs from the old cluster's until the old keys are revoked, it talks to no node.

use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::cluster::kv::rescue::{SurvivingStore, rescue_store};
use crate::cluster::notary::Notary;
use crate::cluster::objects::{ObjectStore, has_placement_map};
use crate::storage::commands::disks::parse_confirmation_code;
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_config::Configuration;
use rayos_diststore::DISTSTORE_SHARDS;
use rayos_diststore::node::ObjectNode;
use rayos_transport::{ClusterKeyring, ClusterSendError, PeerAuth, RotationReason};

uses!(Rescue: Cluster, Database, Notary, ObjectStore);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[COMMANDS],
    ..SubsystemEntry::with_constructor(|_| Box::<Rescue>::default())
};

const COMMANDS: CommandTable = &[extend_command(
    "cluster",
    actions! {
        "rescue" [optional("CODE", ArgumentKind::Text)]
            "make this last node a new cluster; show what may be lost without CODE", ADMINISTER, mutating(rescue);
    },
)];

const EPOCH_LIST: &str = "rescue epoch";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the command waits for the rescue, which goes on without it.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(40);
/// Longer than an attempt can take, because each of its steps has a timeout.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3600);

const CONSEQUENCES: &str = "\
Go on only if the other nodes are gone for good. This cannot be undone.
- Writes that have not reached this node are lost, even acknowledged ones.
- So are the shards that it lacks: their keys and objects are gone, and their parts of volumes fail to read.
- All other nodes are locked out until their disks are formatted.
- A majority of them that never hears this node cannot know that: it takes writes and the floating address.
- The cluster key, the cluster's SSH host key and the certificate authority are replaced.
- A ledger of the notary that has other members is replaced by an empty one. First save entries with bft certificate.";

const SECOND_RESCUE: &str = "\
the cluster was already rescued on another node. A rescue here makes a second cluster with old data and the same \
floating address, so first move this node to another network and reboot it";

#[derive(Default)]
pub(crate) struct Rescue {
    task: Option<Receiver<Result<(), Failure>>>,
    /// Why the last attempt has failed.
    obstacle: Option<String>,
    /// The epoch of distributed storage after the latest rescue. It is saved apart from the store's log.
    epoch: Option<u64>,
}

impl Rescue {
    fn start(&mut self, cx: &mut KernelContext) {
        self.task = Some(cx.start_task(ATTEMPT_TIMEOUT, async move |mut task| {
            while let Err(failure) = attempt(&mut task).await {
                task.with(|cx, _| cx.get_mut::<Self>().obstacle = Some(failure.text));
                task.sleep(RETRY_INTERVAL).await;
            }
            task.with(|cx, _| {
                set_rescuing(cx, false);
                cx.get_mut::<Self>().obstacle = None;
                let text =
                    format_args!("this node is a new cluster; the other nodes are locked out");
                cx.write_log(Level::Warn, "rescue", text);
            });
            Ok(())
        }));
    }
}

impl Subsystem for Rescue {
    fn save(&self, saved: &mut SavedSettings) {
        saved.put_list(EPOCH_LIST, self.epoch.iter());
    }

    fn restore(&mut self, cx: &mut KernelContext, saved: &SavedSettings) {
        *self = Self::default();
        self.epoch = saved.list(EPOCH_LIST).pop();
        if cx.get::<Cluster>().is_rescuing {
            self.start(cx);
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if self.task.as_ref().is_some_and(|it| !it.is_ready()) {
            let reason = self.obstacle.as_deref().unwrap_or("no node can join yet");
            visit(
                "status all",
                format_args!("a rescue is in progress: {reason}"),
            );
        }
    }
}

fn set_rescuing(cx: &mut KernelContext, is_rescuing: bool) {
    cx.get_mut::<Cluster>().is_rescuing = is_rescuing;
    // The note is saved with the configuration, so `ConfigChange::flush` now waits for it.
    cx.config.generation += 1;
    cx.wake_all();
}

fn check_disk(cx: &KernelContext) -> Result<(), Failure> {
    if cx.config.disk != ConfigDisk::Loaded {
        return Err("this node cannot use its disk; see storage status".into());
    }
    Ok(())
}

async fn attempt(task: &mut TaskContext) -> Result<(), Failure> {
    ConfigChange::flush(task).await?;
    task.with(|cx, _| check_disk(cx))?;
    // As the leader, this node would add a blank machine that it has heard lately.
    task.wait_until(|cx| cx.get::<Cluster>().joined_nodes().is_empty())
        .await;
    rescue_store(task).await?;
    rescue_objects(task).await?;
    rescue_notary(task).await;
    replace_keys(task).await?;
    ConfigChange::flush(task).await
}

async fn rescue_objects(task: &mut TaskContext) -> Result<(), Failure> {
    if !task.with(|cx, _| has_placement_map(cx)) {
        return Ok(());
    }
    let result = task.with(|cx, _| {
        let earlier_epoch = cx.get::<Rescue>().epoch.unwrap_or(0);
        let node = cx.get_mut::<ObjectStore>().node()?;
        Some(node.spawn(async move |node| {
            node.catalog.refresh().await?;
            let planner = node.planner();
            let lost = planner.missing_shard_count();
            let forced = planner.force_sole_replica(earlier_epoch).await;
            forced.map(|()| (lost, node.map().epoch))
        }))
    });
    let result = result.ok_or("distributed storage has not started")?;
    let (lost, epoch) = result.await??;
    task.with(|cx, _| cx.get_mut::<Rescue>().epoch = Some(epoch));
    if lost > 0 {
        task.with(|cx, _| {
            let text =
                format_args!("{lost} of {DISTSTORE_SHARDS} shards of distributed storage are lost");
            cx.write_log(Level::Warn, "rescue", text);
        });
    }
    Ok(())
}

/// A notary that cannot start does not hold up the rest of the cluster.
async fn rescue_notary(task: &mut TaskContext) {
    task.with(|cx, _| cx.get_mut::<Notary>().start_rescue());
    task.wait_until(|cx| !cx.get::<Notary>().is_rescuing())
        .await;
    task.with(|cx, _| {
        if cx.get::<Notary>().is_rescuing() {
            let text = format_args!("the notary has no ledger yet; see bft status");
            cx.write_log(Level::Warn, "rescue", text);
        }
    });
}

/// Requests the rotation that follows a removal, and waits for it.
async fn replace_keys(task: &mut TaskContext) -> Result<(), Failure> {
    let mut rotation = 0;
    let mut request = |config: &mut Configuration, _: &KernelContext| {
        let mut keyring = config.singleton::<ClusterKeyring>();
        rotation = keyring.rotations + 1;
        keyring.pending_rotation = Some(RotationReason::Removal);
        keyring.rescue_rotation = Some(rotation);
        config.put("", &keyring);
        Ok(String::new())
    };
    let change = ConfigChange::by_kernel("cluster rescue");
    change.commit(task, &mut request).await?;
    let is_done = |cx: &KernelContext| cx.get::<Cluster>().keyring().rotations >= rotation;
    task.wait_until(is_done).await;
    if !task.with(|cx, _| is_done(cx)) {
        return Err("the cluster key is not replaced yet; see cluster keys".into());
    }
    Ok(())
}

/// Fails unless this node seems to be the last one of its cluster.
fn check_survivor(cx: &KernelContext) -> Result<SurvivingStore, Failure> {
    let cluster = cx.get::<Cluster>();
    cluster.transport().ok_or(ClusterSendError::NoCluster)?;
    if cluster.is_rescuing {
        return Err("a rescue is already in progress; see status".into());
    }
    check_disk(cx)?;
    let store = cx.get::<Database>().survivor()?;
    // Blank machines have only the cluster key.
    let member = cluster
        .peers()
        .find(|it| it.auth == Some(PeerAuth::NodeKey));
    if let Some(member) = member {
        return Err(Failure::new(format_args!(
            "node {} still answers; keep the node with the highest last entry in raft status, and turn the others off",
            member.node
        )));
    }
    Ok(store)
}

fn check_code(cx: &KernelContext, code: u32) -> Result<(), Failure> {
    if check_survivor(cx)?.confirmation_code != code {
        return Err("wrong code; run the command without one to see the current code".into());
    }
    Ok(())
}

fn show_loss(cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let is_fenced = cx.get::<Cluster>().is_fenced();
    let store = match check_survivor(cx) {
        Err(failure) if is_fenced => {
            let reason = failure.text;
            return Err(Failure::new(format_args!(
                "{SECOND_RESCUE}. Also, {reason}"
            )));
        }
        result => result?,
    };

    let mut fields = report.fields("this node");
    fields.value("last_entry", store.last_entry.index);
    if let Some(count) = store.missing_shard_count {
        let objects = cx.get::<ObjectStore>().node();
        let of_objects = objects.map_or(0, |it| it.planner().missing_shard_count());
        fields.value("missing_store_shards", count);
        fields.value("missing_diststore_shards", of_objects);
        fields.text(
            "stale_volumes",
            &objects.map(stale_volumes).unwrap_or_default(),
        );
    } else {
        let text = "unknown since the reboot; none if there were no more nodes than replicas";
        fields.text("missing_shards", text);
    }

    let mut text = report.text("");
    for line in CONSEQUENCES.lines() {
        text.line(line);
    }
    if is_fenced {
        text.line(format_args!("Warning: {SECOND_RESCUE}."));
    }
    let code = store.confirmation_code;
    text.line(format_args!("To go on, run: cluster rescue {code:08x}"));
    Ok(())
}

/// The distributed volumes of which this node may have no replica, or an old one.
fn stale_volumes(node: &ObjectNode) -> String {
    let volumes = node.volumes().list();
    let stale = volumes
        .iter()
        .filter(|it| !it.1.in_sync_nodes().contains(&node.number));
    Vec::from_iter(stale.map(|it| it.0.as_str())).join(", ")
}

fn rescue(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let Some(code) = call.text(0) else {
        show_loss(cx, report)?;
        return Ok(CommandOutcome::Done);
    };
    let code = parse_confirmation_code(code)?;

    let steps = if cx.config.enrollment.is_some() {
        "install, reboot and cluster admit"
    } else {
        "cluster add"
    };
    let previous = cx.get::<Cluster>().keyring().cluster_key;
    Ok(CommandOutcome::wait(
        COMMAND_TIMEOUT,
        async move |mut task| {
            // A node that has just booted has not met the others. This listens for as long as their announcements are apart.
            task.wait_until(|cx| check_code(cx, code).is_err()).await;
            task.with(|cx, _| check_code(cx, code))?;

            task.with(|cx, _| {
                set_rescuing(cx, true);
                cx.with(|rescue: &mut Rescue, cx| rescue.start(cx));
            });

            let deadline = task.with(|cx, _| cx.now() + COMMAND_TIMEOUT);
            let ended = task.retry(POLL_INTERVAL, deadline, |cx| {
                let cluster = cx.get::<Cluster>();
                if cluster.is_rescuing || cluster.keyring().cluster_key == previous {
                    return Err("the rescue has not ended yet; see status");
                }
                Ok(())
            });
            ended.await?;

            ConfigChange::flush(&mut task).await?;
            task.print_line(format_args!(
                "this node is a new cluster; log warn names lost shards. Add nodes with {steps}"
            ));
            Ok(())
        },
    ))
}
