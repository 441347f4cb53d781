//! `diststore`: the state of distributed storage, its objects and its nodes.

use super::Diststore;
use crate::cluster::Cluster;
use crate::cluster::kv::{self, Database};
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::oneshot::Answer;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_objects::catalog::{self, MAP, Swap, decode, encode};
use rayos_objects::chunk::CHUNKS;
use rayos_objects::error::{Outcome, StoreError};
use rayos_objects::health::ReplicaState;
use rayos_objects::map::{Consistency, Map};
use rayos_objects::node::Node;
use rayos_objects::objects::{Object, ObjectName, Page, check_name};
use rayos_objects::peer::Operation;
use rayos_objects::{DISTSTORE_SHARDS, s3};
use rayos_peer::PeerState;

const OBJECT: Argument = required("BUCKET/KEY", Word::Text);
const NAME: Argument = required("NAME", Word::Text);
const VOLUME: Argument = required("VOLUME", Word::Text);
const NODE: Argument = required(
    "NODE",
    Word::Number {
        least: 1,
        most: 254,
    },
);
const LEVEL: Word = Word::Keyword(Consistency::NAMES);
const LIMIT: Duration = Duration::from_secs(60);
const SHOWN_BYTES_MAX: u64 = 4096;
const OFF: &str = "distributed storage is not running; see diststore start";

pub const ROWS: Rows = &[command(
    Group::Cluster,
    "diststore",
    "replicate volumes and objects over the nodes",
    "storage create NAME distributed SIZE creates a volume. S3 clients use port 9000 of any node, with a key from diststore grant.",
    actions! {
        "status" [] "show the health of the replicas, and this node's counters", LOOK, look(status);
        "start" [optional("REPLICAS", Word::Number { least: 1, most: 3 })]
            "start distributed storage on all nodes, usually with 3 replicas", ADMINISTER, change(start);
        "nodes" [] "list the nodes and what they hold", LOOK, look(nodes);
        "shards" [] "list the replicas of all shards", LOOK, look(shards);
        "volumes" [] "list distributed volumes", LOOK, look(volumes);
        "attach" [VOLUME] "make this node the only one that can write to a volume", ADMINISTER, change(attach);
        "consistency" [VOLUME, required("LEVEL", LEVEL)] "set the consistency of a volume",
            ADMINISTER, change(consistency);
        "put" [OBJECT, required("TEXT", Word::Text)] "store an object", ADMINISTER, change(put);
        "get" [OBJECT, optional("LEVEL", LEVEL)] "show the start of an object", ADMINISTER, change(get);
        "list" [optional("PREFIX", Word::Text)] "list objects, at most 500 of them", ADMINISTER, change(list);
        "delete" [OBJECT] "delete an object", ADMINISTER, change(delete);
        "keys" [] "list the access keys of S3 clients", ADMINISTER, change(keys);
        "grant" [NAME] "create an access key and show its secret", ADMINISTER, change(grant);
        "revoke" [NAME] "delete an access key", ADMINISTER, change(revoke);
        "rebalance" [] "rebuild the replicas of failed nodes now", ADMINISTER, change(rebalance);
        "drain" [NODE] "move all replicas away from a node", ADMINISTER, change(drain);
        "undrain" [NODE] "let a drained node hold replicas again", ADMINISTER, change(drain);
        "scrub" [] "check and compare all replicas, and repair them", ADMINISTER, change(scrub);
    },
)];

fn node(around: &Around) -> Result<&Node, &'static str> {
    around.get::<Diststore>().node().ok_or(OFF)
}

fn word(call: &Call<'_>, index: usize) -> String {
    call.text(index).unwrap_or_default().into()
}

/// Has the engine do something, and shows the text that comes of it.
fn run(
    around: &Around,
    work: impl AsyncFnOnce(Node) -> Outcome<String> + 'static,
) -> Result<Then, Failure> {
    Ok(show(node(around)?.spawn(work)))
}

fn show(answer: Answer<Outcome<String>>) -> Then {
    Then::wait(LIMIT, async move |mut cx| {
        answer
            .await??
            .lines()
            .for_each(|line| cx.say(format_args!("{line}")));
        Ok(())
    })
}

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let (node, map) = node(around).map(|it| (it, it.map()))?;
    report
        .fields("diststore")
        .text("state", node.health())
        .value("epoch", map.epoch)
        .value("replicas", map.replicas)
        .count("s3_port", s3::PORT.into());
    let states: Vec<_> = (0..DISTSTORE_SHARDS)
        .flat_map(|shard| node.replicas(shard))
        .collect();
    let mut fields = report.fields("replicas");
    for (number, name) in ReplicaState::NAMES.into_iter().enumerate() {
        fields.value(
            name,
            states.iter().filter(|it| it.1 as usize == number).count(),
        );
    }
    report.fields("this node").counters(&node.state().counters);
    Ok(())
}

fn nodes(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let (node, map) = node(around).map(|it| (it, it.map()))?;
    let mut table = report.table(
        "nodes",
        columns![node state shards used_bytes free_bytes to_scrub damaged],
    );
    for (number, record) in &map.nodes {
        let (heartbeat, shards) = (
            node.heartbeat_of(*number),
            map.shards.iter().filter(|it| it.is_on(*number)).count(),
        );
        let disk = heartbeat.and_then(|it| it.disk);
        let state = match disk {
            Some(disk) if !disk.is_writable => "read-only",
            _ if record.is_out => "given up",
            None => "down",
            _ if record.is_drained && shards > 0 => "draining",
            _ if record.is_drained => "drained",
            _ => "up",
        };
        table.row(cells! {
            *number, state, shards, disk.map(|it| it.used_bytes), disk.map(|it| it.free_bytes),
            heartbeat.map(|it| it.unscrubbed.count()), heartbeat.map(|it| it.damaged.count())
        });
    }
    Ok(())
}

fn shards(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let (node, mut table) = (
        node(around)?,
        report.table("replicas", columns![shard node state]),
    );
    for shard in 0..DISTSTORE_SHARDS {
        for (number, state) in node.replicas(shard) {
            table.row(cells! { shard, number, ReplicaState::NAMES[state as usize] });
        }
    }
    Ok(())
}

fn volumes(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let (map, mut table) = (
        node(around)?.map(),
        report.table("volumes", columns![name size_bytes consistency attached_to]),
    );
    for (name, volume) in &map.volumes {
        table.row(
            cells! { name.as_str(), volume.extent.bytes, volume.consistency.name(), volume.writer },
        );
    }
    Ok(())
}

fn start(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let map = Map::new(
        u32::from_le_bytes(around.seed()),
        call.number(0).unwrap_or(3) as usize,
        CHUNKS,
    );
    let swap = Swap {
        expected: [(MAP.into(), Vec::new())].into(),
        writes: [(MAP.into(), encode(&map))].into(),
    };
    Ok(Then::wait(LIMIT, async move |mut cx| {
        if !kv::update(&mut cx, super::update_for(swap)).await? {
            return Err("distributed storage was started already".into());
        }
        // Else the first writes would have fewer copies.
        cx.until(|around| {
            let others = around
                .get::<Cluster>()
                .peers()
                .filter(|it| it.state == PeerState::Joined)
                .count();
            node(around).is_ok_and(|it| it.map().nodes.len() > others && it.map().is_placed())
        })
        .await;
        let nodes = cx.with(|around, _| node(around).map(|it| it.map().nodes.len()))?;
        cx.say(format_args!(
            "started distributed storage; {} of {} replicas have a node",
            nodes.min(map.replicas),
            map.replicas
        ));
        Ok(())
    }))
}

fn attach(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (name, number) = (word(call, 0), node(around)?.number);
    run(around, async move |node| {
        node.attach_volume(name.clone()).await?;
        Ok(format!("attached {name} to node {number}"))
    })
}

fn level(call: &Call<'_>) -> Consistency {
    call.text(1)
        .and_then(Consistency::parse)
        .unwrap_or(Consistency::Strong)
}

fn consistency(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (name, level) = (word(call, 0), level(call));
    run(around, async move |node| {
        node.set_consistency(name.clone(), level).await?;
        Ok(format!("{name} has {} consistency", level.name()))
    })
}

fn object(call: &Call<'_>) -> Result<ObjectName, &'static str> {
    Some(ObjectName::parse(&word(call, 0)))
        .filter(|it| !it.key.is_empty())
        .ok_or("invalid name; expected BUCKET/KEY")
}

fn put(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (name, text) = (object(call)?, word(call, 1));
    run(around, async move |node| {
        Ok(format!(
            "stored {} bytes",
            node.put(name, text.as_bytes()).await?.bytes()
        ))
    })
}

fn get(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (name, level) = (object(call)?, level(call));
    run(around, async move |node| {
        if level == Consistency::Strong {
            node.refresh().await?;
        }
        let object = node.find(name).await?;
        let text = printable(&String::from_utf8_lossy(
            &node.get(&object, SHOWN_BYTES_MAX).await?,
        ));
        Ok(match object.bytes().saturating_sub(SHOWN_BYTES_MAX) {
            0 => text,
            more => format!("{text}\nand {more} more bytes"),
        })
    })
}

/// What clients have stored must not control the terminal.
fn printable(text: &str) -> String {
    text.replace(|it: char| it.is_control() && it != '\n', ".")
}

fn catalog_of(around: &Around) -> Result<&catalog::Catalog, &'static str> {
    around
        .get::<Database>()
        .table(rayos_objects::CATALOG)
        .and_then(|it| it.1)
        .ok_or(OFF)
}

fn list(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let page = Page {
        prefix: call.text(0).unwrap_or_default(),
        most: 500,
        ..Page::default()
    };
    let (objects, mut table) = (
        page.of(catalog_of(around)?, "o/").0,
        report.table("objects", columns![name size_bytes etag]),
    );
    for (name, record) in objects {
        let object: Object = decode(record.unwrap_or_default())?.0;
        table.row(cells! { printable(name).as_str(), object.bytes(), object.etag.as_str() });
    }
    Ok(Then::Done)
}

fn keys(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let page = Page {
        most: 500,
        ..Page::default()
    };
    let (keys, mut table) = (
        page.of(catalog_of(around)?, "k/").0,
        report.table("keys", columns![access_key]),
    );
    for name in keys.into_keys() {
        table.row(cells! { name });
    }
    Ok(Then::Done)
}

fn remove(around: &Around, field: String, missing: StoreError) -> Result<Then, Failure> {
    run(around, async move |node| {
        node.refresh().await?;
        node.edit(move |edit| edit.require(&field, missing).map(|()| edit.remove(&field)))
            .await?;
        Ok("deleted".into())
    })
}

fn delete(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    remove(around, object(call)?.field(), StoreError::NoObject)
}

fn revoke(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    remove(
        around,
        format!("k/{}", word(call, 0)),
        StoreError::NoAccessKey,
    )
}

fn grant(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (name, secret) = (word(call, 0), Hex(&around.seed::<20>()).to_string());
    check_name(&name)?;
    let (field, text) = (
        format!("k/{name}"),
        format!("access_key = {name}\nsecret_key = {secret}"),
    );
    run(around, async move |node| {
        node.edit(move |edit| {
            (!edit.depend_on(&field))
                .then(|| edit.set(&field, &secret))
                .ok_or(StoreError::Exists)
        })
        .await?;
        Ok(text)
    })
}

/// The access keys that an earlier version created without entropy.
pub fn zero_access_keys(around: &Around) -> impl Iterator<Item = &str> {
    let zeros = encode(&Hex(&[0; 20]).to_string());
    let keys = catalog_of(around)
        .into_iter()
        .flat_map(|it| catalog::under(it, "k/"));
    keys.filter_map(move |(name, secret)| (secret == zeros).then_some(name))
}

async fn replan(node: Node) -> Outcome<String> {
    node.refresh().await?;
    node.plan(Duration::ZERO).await?;
    Ok(moving(&node))
}

fn moving(node: &Node) -> String {
    format!(
        "moving {} replicas; see diststore status",
        node.map()
            .shards
            .iter()
            .filter(|it| it.moving.is_some())
            .count()
    )
}

fn rebalance(_: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    run(around, replan)
}

fn drain(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let (number, is_drained) = (
        call.number(0).unwrap_or_default() as u8,
        call.action.name == "drain",
    );
    run(around, async move |node| {
        node.drain(number, is_drained).await.map(|()| moving(&node))
    })
}

fn scrub(_: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    run(around, async move |node| {
        let (map, mut count) = (node.map(), 0);
        for number in map.nodes.keys() {
            count += usize::from(node.tell(*number, Operation::Scrub).await);
        }
        Ok(format!(
            "scrubbing on {count} of {} nodes; see diststore nodes",
            map.nodes.len()
        ))
    })
}
