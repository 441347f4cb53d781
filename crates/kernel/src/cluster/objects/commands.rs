//! `diststore`: the state of distributed storage, its objects and its nodes.

use super::{Lookup, ObjectStore, check_not_temporary};
use crate::cluster::Cluster;
use crate::cluster::kv;
use crate::cluster::kv::Database;
use crate::security::Security;
use crate::security::accounts::generate_secret;
use crate::security::users::S3Key;
use crate::security::users::{User, record_revocations};
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_diststore::catalog::{self, CatalogSwap, MAP_FIELD, decode, encode};
use rayos_diststore::chunk::CHUNK_COUNT;
use rayos_diststore::error::{ObjectStoreError, ObjectStoreResult};
use rayos_diststore::map::{Consistency, DrainState, PlacementMap};
use rayos_diststore::node::{ObjectNode, ReplicaState};
use rayos_diststore::objects::{ObjectName, ObjectRecord, check_name};
use rayos_diststore::peer::ChunkOperation;
use rayos_diststore::{DISTSTORE_SHARDS, s3};

const OBJECT: Argument = required("BUCKET/KEY", ArgumentKind::Text);
const NAME: Argument = required("NAME", ArgumentKind::Text);
const VOLUME: Argument = required("VOLUME", ArgumentKind::Text);
const NODE: Argument = required("NODE", ArgumentKind::Number { min: 1, max: 254 });
const LEVEL: ArgumentKind = ArgumentKind::Keyword(&Consistency::NAMES);
const VOLUME_LEVEL: Argument = required("LEVEL", LEVEL);
const READ_LEVEL: Argument = optional("LEVEL", LEVEL).named("--consistency");
const REPLICAS: Argument =
    optional("REPLICAS", ArgumentKind::Number { min: 1, max: 3 }).named("--replicas");
const USER: Argument = optional("USER", ArgumentKind::Text).named("--user");
/// The fewest that keep a majority when a node dies. A smaller cluster gets the missing ones as nodes join.
pub(crate) const DEFAULT_REPLICAS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(60);
const SHOWN_BYTES_MAX: u64 = 4096;
const OFF: &str = "distributed storage is not running; see diststore start";

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Cluster,
    "diststore",
    "replicate volumes and objects over the nodes",
    "storage create NAME --type distributed --size SIZE creates a volume. S3 clients use port 9000 of any node, or 9443 with TLS, and a key from diststore keys create. Without --user, the key belongs to the user NAME if there is one, and otherwise may do everything.",
    actions! {
        "status" [] "show the health of the replicas, and this node's counters", READ_ONLY, read_only(status);
        "start" [REPLICAS]
            "start distributed storage on all nodes, usually with 3 replicas", ADMINISTER, mutating(start);
        "nodes" [] "list the nodes and what they hold", READ_ONLY, read_only(nodes);
        "shards" [] "list the replicas of all shards", READ_ONLY, read_only(shards);
        "volumes" [] "list distributed volumes", READ_ONLY, read_only(volumes);
        "attach" [VOLUME] "make this node the only one that can write to a volume", ADMINISTER, mutating(attach);
        "consistency" [VOLUME, VOLUME_LEVEL] "set the consistency of a volume",
            ADMINISTER, mutating(consistency);
        "put" [OBJECT, required("TEXT", ArgumentKind::Text)] "store an object", ADMINISTER, mutating(put);
        "get" [OBJECT, READ_LEVEL] "show the start of an object", ADMINISTER, mutating(get);
        "list" [optional("PREFIX", ArgumentKind::Text)] "list objects, at most 500 of them", ADMINISTER, mutating(list);
        "delete" [OBJECT] "delete an object", ADMINISTER, mutating(delete);
        "keys" [] "list the access keys of S3 clients", ADMINISTER, mutating(keys);
        "keys create" [NAME, USER]
            "create an access key with a user's rights, and show its secret", ADMINISTER, mutating(grant);
        "keys delete" [NAME] "delete an access key", ADMINISTER, mutating(revoke);
        "rebalance" [] "rebuild the replicas of failed nodes now", ADMINISTER, mutating(rebalance);
        "drain" [NODE] "move all replicas away from a node", ADMINISTER, mutating(drain);
        "undrain" [NODE] "let a drained node hold replicas again", ADMINISTER, mutating(drain);
        "scrub" [] "check and compare all replicas, and repair them", ADMINISTER, mutating(scrub);
    },
).with_examples(&["diststore start --replicas 3", "diststore keys create backup", "diststore put photos/note.txt hello", "diststore list photos/", "storage create db --type distributed --size 8M", "storage schedules add db --every 1h --keep 24"])];

fn node(cx: &KernelContext) -> Result<&ObjectNode, Failure> {
    let reason = || match cx.get::<Database>().load() {
        Some(load) => load.to_failure(),
        None => OFF.into(),
    };
    cx.get::<ObjectStore>().node().ok_or_else(reason)
}

fn argument(call: &Call, index: usize) -> String {
    call.text(index).unwrap_or_default().into()
}

/// Runs `work` as an engine task and prints its result.
fn run(
    cx: &KernelContext,
    work: impl AsyncFnOnce(ObjectNode) -> ObjectStoreResult<String> + 'static,
) -> CommandResult {
    let receiver = node(cx)?.spawn(work);
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        for line in receiver.await??.lines() {
            cx.print_line(format_args!("{line}"));
        }
        Ok(())
    }))
}

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let node = node(cx)?;
    let map = node.map();
    // The capacity is unknown until shards have nodes.
    let usage = Some(node.disk_usage()).filter(|it| it.capacity < u64::MAX);
    report
        .fields("diststore")
        .text("state", node.health().name())
        .value("epoch", map.epoch)
        .value("replicas", map.replicas)
        .value("usable_bytes", usage.as_ref().map(|it| it.capacity))
        .value("free_bytes", usage.map(|it| it.capacity - it.total))
        .count("s3_port", s3::PORT.into());
    let states: Vec<_> = (0..DISTSTORE_SHARDS)
        .flat_map(|shard| node.replica_states(shard))
        .collect();
    let mut fields = report.fields("replicas");
    for (number, name) in ReplicaState::NAMES.into_iter().enumerate() {
        fields.value(
            name,
            states
                .iter()
                .filter(|(_, state)| *state as usize == number)
                .count(),
        );
    }
    report.fields("this node").counters(&node.state().counters);
    Ok(())
}

fn nodes(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let node = node(cx)?;
    let map = node.map();
    let mut table = report.table(
        "nodes",
        columns![node state shards used_bytes free_bytes to_scrub damaged],
    );
    for (number, record) in &map.nodes {
        let heartbeat = node.heartbeat_of(*number);
        let shards = map
            .shards
            .iter()
            .filter(|it| it.has_replica_on(*number))
            .count();
        let disk = heartbeat.and_then(|it| it.disk);
        let has_volumes = node
            .volumes()
            .list()
            .values()
            .any(|it| it.has_replica_on(*number));

        let state = match disk {
            Some(disk) if !disk.is_writable => "read-only",
            _ if record.drain == DrainState::Removed => "removed",
            _ if record.is_out => "given up",
            None => "down",
            _ if record.drain == DrainState::Active => "up",
            _ if shards > 0 || has_volumes => "draining",
            _ => "drained",
        };

        table.row(cells! {
            *number, state, shards, disk.map(|it| it.used_bytes), disk.map(|it| it.free_bytes),
            heartbeat.map(|it| it.unscrubbed.count() + it.unscrubbed_volumes), heartbeat.map(|it| it.damaged.count())
        });
    }
    Ok(())
}

fn shards(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let node = node(cx)?;
    let mut table = report.table("replicas", columns![shard node state]);
    for shard in 0..DISTSTORE_SHARDS {
        for (number, state) in node.replica_states(shard) {
            table.row(cells! { shard, number, ReplicaState::NAMES[state as usize] });
        }
    }
    Ok(())
}

fn volumes(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let node = node(cx)?;
    let columns = columns![name size_bytes used_bytes health in_sync resync_ratio snapshots consistency attached_to];
    let mut table = report.table("volumes", columns);
    for (name, volume) in node.volumes().list().iter() {
        let health = node.volumes().health(volume);
        let in_sync = Vec::from_iter(volume.in_sync_nodes().iter().map(u8::to_string));
        let percent = volume.resync_percent(&node.map());
        let resync = percent.map(|of| Value::Ratio { of, to: 100 });
        table.row(cells! {
            name.as_str(), volume.bytes, volume.used_bytes, health.name(), in_sync.join(",").as_str(),
            resync, volume.snapshots.len(), volume.consistency.name(), volume.writer
        });
    }
    Ok(())
}

/// Starts distributed storage on all nodes. Returns `false` if it was started before.
pub(crate) async fn start_storage(cx: &mut TaskContext, replicas: usize) -> Result<bool, Failure> {
    let id = u32::from_le_bytes(cx.with(|kernel, _| kernel.random_bytes()));
    let map = PlacementMap::new(id, replicas, CHUNK_COUNT);
    let swap = CatalogSwap {
        expected: [(MAP_FIELD.into(), Vec::new())].into(),
        writes: [(MAP_FIELD.into(), encode(&map))].into(),
    };
    if !kv::update(cx, super::update_for(swap)).await? {
        return Ok(false);
    }
    // Wait for all nodes, or the first writes would have fewer copies.
    cx.wait_until(|kernel| {
        let others = kernel.get::<Cluster>().joined_nodes().len();
        node(kernel).is_ok_and(|it| it.map().nodes.len() > others && it.map().is_balanced())
    })
    .await;
    Ok(true)
}

fn start(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let replicas = call
        .number(REPLICAS)
        .map_or(DEFAULT_REPLICAS, |it| it as usize);
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        if !start_storage(&mut cx, replicas).await? {
            return Err("distributed storage is already running".into());
        }
        let nodes = cx.with(|kernel, _| node(kernel).map(|it| it.map().nodes.len()))?;
        cx.print_line(format_args!(
            "started distributed storage; {} of {replicas} replicas have a node",
            nodes.min(replicas)
        ));
        Ok(())
    }))
}

fn attach(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = argument(call, 0);
    check_not_temporary(&name)?;
    let number = node(cx)?.number;
    run(cx, async move |node| {
        node.volumes().attach(name.clone()).await?;
        Ok(format!("attached {name} to node {number}"))
    })
}

fn level(call: &Call, argument: Argument) -> Consistency {
    call.text(argument)
        .and_then(Consistency::parse)
        .unwrap_or(Consistency::Strong)
}

fn consistency(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = argument(call, 0);
    check_not_temporary(&name)?;
    let level = level(call, VOLUME_LEVEL);
    run(cx, async move |node| {
        node.volumes().set_consistency(name.clone(), level).await?;
        Ok(format!("{name} has {} consistency", level.name()))
    })
}

fn object(call: &Call) -> Result<ObjectName, &'static str> {
    let name = ObjectName::parse(&argument(call, 0));
    if name.key.is_empty() {
        return Err("invalid name; expected BUCKET/KEY");
    }
    Ok(name)
}

fn put(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = object(call)?;
    let text = argument(call, 1);
    let has_quota = cx.has_quota(call.subject);
    run(cx, async move |node| {
        let _held = if has_quota {
            Some(node.reserve(&name.bucket, text.len() as u64)?)
        } else {
            None
        };
        let object = node.put_object(name, text.as_bytes()).await?;
        Ok(format!("stored {} bytes", object.size_bytes()))
    })
}

fn get(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = object(call)?;
    let level = level(call, READ_LEVEL);
    run(cx, async move |node| {
        if level == Consistency::Strong {
            node.catalog.refresh().await?;
        }
        let object = node.find_object(name).await?;
        let text = printable(&String::from_utf8_lossy(
            &node.read_object(&object, SHOWN_BYTES_MAX).await?,
        ));
        Ok(match object.size_bytes().saturating_sub(SHOWN_BYTES_MAX) {
            0 => text,
            more => format!("{text}\nand {more} more bytes"),
        })
    })
}

/// Masks control characters, so that client data cannot control the terminal.
fn printable(text: &str) -> String {
    text.replace(|it: char| it.is_control() && it != '\n', ".")
}

fn catalog_of(cx: &KernelContext) -> Result<&catalog::CatalogTable, &'static str> {
    super::catalog_of(cx).ok_or(OFF)
}

fn list(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let prefix = argument(call, 0);
    let receiver = node(cx)?.spawn(async |it| it.list_records("o/", prefix, String::new()).await);
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let objects = receiver.await??;
        cx.with(|_, report| {
            let mut table = report.table("objects", columns![name size_bytes etag]);
            for (name, record) in objects {
                let name = printable(&name);
                let object = decode::<ObjectRecord>(&record)?.0;
                table.row(cells! { name.as_str(), object.size_bytes(), object.etag.as_str() });
            }
            Ok(())
        })
    }))
}

fn delete(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let field = object(call)?.catalog_field();
    let missing = ObjectStoreError::NoObject;
    run(cx, async move |node| {
        node.catalog.refresh().await?;
        node.catalog
            .edit(move |edit| edit.require(&field, missing).map(|()| edit.remove(&field)))
            .await?;
        Ok("deleted".into())
    })
}

fn keys(_: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let mut table = report.table("keys", columns![access_key user access buckets]);
    for (name, S3Key { user, .. }) in cx.config.current().all() {
        let key = cx.get::<Security>().accounts.s3.get(name);
        let access = key.map_or("none", |it| if it.can_write { "write" } else { "read" });
        let buckets = match key.map(|it| it.buckets.as_deref()) {
            None | Some(Some([])) => "-".into(),
            Some(None) => "all".into(),
            Some(Some(buckets)) => buckets.join(","),
        };
        table.row(cells! { name, user.as_deref().unwrap_or("-"), access, buckets.as_str() });
    }
    Ok(CommandOutcome::Done)
}

fn revoke(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = argument(call, 0);
    configure(call, cx, move |config, cx| {
        let key: S3Key = config.get(&name).ok_or(ObjectStoreError::NoAccessKey)?;
        if let Some(owner) = key.user
            && let Some(mut user) = config.get::<User>(&owner)
        {
            user.s3_keys.retain(|it| *it != name);
            config.put(&owner, &user);
        }
        config.remove::<S3Key>(&name);
        record_revocations(cx.config.current(), config);
        Ok("deleted".into())
    })
}

fn grant(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = argument(call, 0);
    let secret = generate_secret(cx);
    let owner = call.text(USER).map(String::from);
    check_name(&name)?;
    configure(call, cx, move |config, cx| {
        catalog_of(cx)?;
        if config.contains::<S3Key>(&name) {
            return Err(ObjectStoreError::Exists.into());
        }
        let namesake = config.contains::<User>(&name).then(|| name.clone());
        let key = S3Key {
            secret: secret.clone(),
            user: owner.clone().or(namesake),
        };
        if let Some(owner) = &key.user {
            let mut user = User::find(config, owner)?;
            user.s3_keys.retain(|it| *it != name);
            user.s3_keys.push(name.clone());
            config.put(owner, &user);
        }
        config.put(&name, &key);
        Ok(format!("access_key = {name}\nsecret_key = {secret}"))
    })
}

fn describe_moves(node: &ObjectNode) -> String {
    format!(
        "moving {} replicas; see diststore status",
        node.map()
            .shards
            .iter()
            .filter(|it| it.moving.is_some())
            .count()
    )
}

fn rebalance(_: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    run(cx, async |node| {
        node.catalog.refresh().await?;
        node.planner().plan_moves(Duration::ZERO).await?;
        Ok(describe_moves(&node))
    })
}

fn drain(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let number = call.number(0).unwrap_or_default() as u8;
    let is_drained = call.action.name == "drain";
    run(cx, async move |node| {
        node.planner()
            .set_drained(number, is_drained)
            .await
            .map(|()| describe_moves(&node))
    })
}

fn scrub(_: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    run(cx, async move |node| {
        let participants = node.participants();
        let mut count = 0;
        for number in &participants {
            let is_started = node.send_operation(*number, ChunkOperation::Scrub).await;
            if is_started {
                count += 1;
            }
        }
        let total = participants.len();
        let mut text = format!("scrubbing on {count} of {total} nodes; see diststore nodes");
        for number in &participants {
            if !node.map().nodes.contains_key(number) {
                text.push_str(&format!(
                    "\nnode {number} is not listed there: it serves volumes, but has no replicas"
                ));
            }
        }
        Ok(text)
    })
}
