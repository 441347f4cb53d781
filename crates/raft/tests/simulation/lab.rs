//! A small cluster driven by a scenario, which sees every message.
//!
//! Each node has its own clock, which stands still until a scenario moves it.

use crate::words::{describe, describe_entry};
use rayos_base::time::Instant;
use rayos_raft::{
    Committed, EntryPayload, Member, NodeId, Raft, RaftConfig, RaftMessage, RaftRecord,
    RaftRecovery, RaftRole, RaftStartup, ReadState, ReadTicket, SnapshotReader,
};
use rayos_wal::{LogModel, Lsn};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::task::Poll;

#[derive(Default)]
pub struct Node {
    pub member: Member,
    pub raft: Option<Raft>,
    pub log: LogModel,
    /// Whether log writes become durable only on an explicit `flush`.
    pub is_slow: bool,
    pub now: Instant,
    /// Descriptions of the entries on disk.
    pub entries: BTreeMap<u64, String>,
    pub state: String,
    pub reads: Vec<(ReadTicket, String)>,
    /// The role, term and leader last printed.
    pub last_printed: Option<(RaftRole, u64, Option<NodeId>)>,
}

#[derive(Default)]
pub struct ScenarioCluster {
    pub nodes: Vec<Node>,
    /// In-flight messages, in order.
    pub sent: Vec<(NodeId, NodeId, Vec<u8>)>,
    /// Messages saved for `replay`.
    pub recorded: Vec<(NodeId, NodeId, Vec<u8>)>,
    pub cut: Vec<(u8, u8)>,
    pub settings: RaftConfig,
    pub output: String,
}

pub type StepResult = Result<(), String>;

impl ScenarioCluster {
    pub fn node(&mut self, node: u8) -> Result<&mut Node, String> {
        let at = usize::from(node).wrapping_sub(1);
        self.nodes
            .get_mut(at)
            .ok_or(format!("there is no node {node}"))
    }

    pub fn raft(&mut self, node: u8) -> Result<&mut Raft, String> {
        let raft = self.node(node)?.raft.as_mut();
        raft.ok_or(format!("node {node} is off"))
    }

    /// Creates a cluster from a command such as `nodes 5 voters=3 leases log=4000`.
    pub fn bootstrap(&mut self, count: u8, options: &[&str]) -> StepResult {
        let mut voters = count;
        for option in options {
            match option.split_once('=') {
                Some(("voters", value)) => voters = value.parse().map_err(|_| "how many?")?,
                Some(("log", value)) => {
                    self.settings.log_bytes_max = value.parse().map_err(|_| "how many?")?;
                }
                _ => self.settings.has_lease_reads = true,
            }
        }

        for number in 1..=count {
            let node = NodeId(number);
            let identity = number.into();
            self.nodes.push(Node {
                member: Member { node, identity },
                ..Node::default()
            });
        }

        let members: Vec<_> = self.nodes.iter().map(|node| node.member).collect();
        for number in 1..=count {
            self.prepare(number)?;
            if number <= voters {
                let result = self.raft(number)?.bootstrap(&members[..voters.into()]);
                result.map_err(|why| why.to_string())?;
            }
            self.step(usize::from(number) - 1)?;
        }

        self.output.clear();
        Ok(())
    }

    pub fn prepare(&mut self, number: u8) -> StepResult {
        let settings = self.settings;
        let node = self.node(number)?;
        let mut recovery = RaftRecovery::default();
        for (lsn, record) in node.log.records() {
            recovery
                .replay(lsn, record)
                .map_err(|why| why.to_string())?;
        }
        let start = RaftStartup {
            node: node.member.node,
            new_identity: node.member.identity,
            seed: number.into(),
            settings,
        };
        let raft = Raft::new(recovery, start, node.now, node.log.durable());
        node.raft = Some(raft.map_err(|why| why.to_string())?);
        node.state.clear();
        node.is_slow = false;
        Ok(())
    }

    pub fn start(&mut self, number: u8) -> StepResult {
        self.prepare(number)?;
        self.step(usize::from(number) - 1)
    }

    /// Crashes the node, losing all unflushed records.
    pub fn crash(&mut self, number: u8) -> StepResult {
        let node = self.node(number)?;
        node.raft = None;
        node.last_printed = None;
        node.reads.clear();
        node.log.crash(Lsn(0));
        node.entries.clear();
        for (_, record) in node.log.records() {
            observe(&mut node.entries, record);
        }
        Ok(())
    }

    /// Runs a node until it is idle.
    pub fn step(&mut self, at: usize) -> StepResult {
        let node = &mut self.nodes[at];
        let Some(raft) = &mut node.raft else {
            return Ok(());
        };

        loop {
            let before = node.log.durable();
            raft.step(node.now, before);
            raft.persist(&mut |parts| {
                let record = &parts.concat();
                observe(&mut node.entries, record);
                Some(node.log.append(record))
            });
            if !node.is_slow {
                node.log.flush(node.log.last_lsn());
            }
            if node.log.durable() == before {
                break;
            }
        }

        let number = node.member.node;
        while let Some((to, message)) = raft.next_message() {
            if !self.cut.contains(&(number.0, to.0)) {
                self.sent.push((number, to, message.to_bytes()));
            }
        }

        while let Some(committed) = raft.next_committed() {
            match committed {
                Committed::Entry(_, EntryPayload::Data(data)) => match data.len() {
                    ..=20 => node.state += &String::from_utf8_lossy(&data),
                    _ => node.state += "#",
                },
                Committed::Entry(..) => {}
                Committed::Snapshot(snapshot) => {
                    let Poll::Ready(Ok(first)) = SnapshotReader::new(snapshot).poll_chunk() else {
                        return Err("the snapshot is not inline".to_string());
                    };
                    let text = first.unwrap_or_default();
                    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
                    node.state = String::from_utf8_lossy(text).into_owned();
                }
            }
        }

        for (ticket, name) in std::mem::take(&mut node.reads) {
            let what = match raft.read_state(ticket) {
                ReadState::Waiting => {
                    node.reads.push((ticket, name));
                    continue;
                }
                ReadState::Ready => format!("reads \"{}\"", node.state),
                ReadState::Aborted => "is told to ask again".to_string(),
            };
            let _ = writeln!(self.output, "{name} {what}");
        }

        let view = raft.status();
        let last_printed = (view.role, view.term, view.leader);
        if node.last_printed.replace(last_printed) != Some(last_printed) {
            let role = match (view.role, view.leader) {
                (RaftRole::Leader, _) => "leads".to_string(),
                (RaftRole::Candidate, _) => "wants to lead".to_string(),
                (_, Some(leader)) => format!("follows {leader}"),
                (_, None) => "has no leader".to_string(),
            };
            let _ = writeln!(self.output, "    {number} {role} in term {}", view.term);
        }
        Ok(())
    }

    /// Delivers messages until none is left, on all links or only on `link`.
    pub fn deliver(&mut self, link: Option<(u8, u8)>, is_shown: bool) -> StepResult {
        let output = self.output.clone();
        for _ in 0..20_000 {
            let fits = |(from, to, _): &(NodeId, NodeId, Vec<u8>)| {
                link.is_none_or(|link| link == (from.0, to.0))
            };
            let Some(next) = self.sent.iter().position(fits) else {
                if !is_shown {
                    self.output = output;
                }
                return Ok(());
            };
            let (from, to, bytes) = self.sent.remove(next);
            if let Ok(message) = RaftMessage::parse(&bytes) {
                let _ = writeln!(self.output, "{from} -> {to}  {}", describe(&message));
            }
            let node = self.node(to.0)?;
            if let Some(raft) = &mut node.raft {
                let received = raft.receive(node.now, from, &bytes);
                if let Err(why) = received {
                    let _ = writeln!(self.output, "    {to} refuses it: {why}");
                }
                self.step(usize::from(to.0) - 1)?;
            }
        }
        Err("the nodes do not come to rest".to_string())
    }
}

fn observe(entries: &mut BTreeMap<u64, String>, record: &[u8]) {
    match RaftRecord::parse(record) {
        Ok(RaftRecord::Entries {
            first,
            entries: new,
        }) => {
            entries.split_off(&first);
            entries.extend((first..).zip(new.iter()).map(|(index, entry)| {
                let text = format!("{}/{index} {}", entry.term, describe_entry(entry));
                (index, text)
            }));
        }
        Ok(RaftRecord::Snapshot(end)) => {
            entries.retain(|index, _| !end.replaces_log && *index > end.at.index);
            entries.insert(end.at.index, format!("snapshot {}", end.at));
        }
        _ => {}
    }
}
