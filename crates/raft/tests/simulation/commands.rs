//! Scenario steps: commands with output (`>`), actions (`!`) and time (`@`).

use crate::lab::{ScenarioCluster, StepResult};
use crate::words::describe_members;
use rayos_base::time::Duration;
use rayos_raft::{MembershipChange, NodeId, RaftRole, ReplicationState};
use rayos_testkit::framed::Answer;
use rayos_testkit::scenario::Target;
use rayos_wal::LogModel;
use std::fmt::Write;

impl Target for ScenarioCluster {
    fn run(&mut self, line: &str) -> Result<Answer, String> {
        self.output.clear();
        let args: Vec<&str> = line.split_whitespace().collect();
        let done = self.execute(&args);
        if let Err(why) = &done {
            let _ = writeln!(self.output, "error: {why}");
        }
        Ok(Answer {
            text: std::mem::take(&mut self.output),
            has_succeeded: done.is_ok(),
        })
    }

    /// Advances all clocks, delivering every message immediately.
    fn advance(&mut self, span: Duration) -> StepResult {
        for _ in 0..span.as_millis() {
            for at in 0..self.nodes.len() {
                self.nodes[at].now = self.nodes[at].now + Duration::from_millis(1);
                self.step(at)?;
            }
            self.deliver(None, false)?;
        }
        Ok(())
    }

    fn act(&mut self, action: &str) -> StepResult {
        let args: Vec<&str> = action.split_whitespace().collect();
        let node = |at: usize| -> Result<u8, String> {
            let arg = args.get(at).ok_or("which node?")?;
            arg.parse().map_err(|_| format!("{arg} is no node"))
        };

        match args[0] {
            "cut" => self
                .cut
                .extend([(node(1)?, node(2)?), (node(2)?, node(1)?)]),
            "isolate" => {
                let alone = node(1)?;
                let all = 1..=self.nodes.len() as u8;
                self.cut
                    .extend(all.flat_map(|other| [(alone, other), (other, alone)]));
            }
            // The node can send but not receive.
            "deafen" => {
                let deaf = node(1)?;
                let all = 1..=self.nodes.len() as u8;
                self.cut.extend(all.map(|other| (other, deaf)));
            }
            "heal" => self.cut.clear(),
            "lose" => self.sent.clear(),
            "reverse" => self.sent.reverse(),
            // Saves the in-flight messages for `replay`.
            "record" => self.recorded = self.sent.clone(),
            "replay" => self.sent.append(&mut self.recorded),
            "slow" => self.node(node(1)?)?.is_slow = true,
            "crash" => self.crash(node(1)?)?,
            "start" => self.start(node(1)?)?,
            "replace-disk" => {
                self.crash(node(1)?)?;
                let node = self.node(node(1)?)?;
                node.member.identity += 100;
                node.log = LogModel::default();
                node.entries.clear();
            }
            other => return Err(format!("unknown action {other}")),
        }
        Ok(())
    }
}

impl ScenarioCluster {
    fn execute(&mut self, args: &[&str]) -> StepResult {
        let number = |at: usize| args.get(at).and_then(|arg| arg.parse::<u64>().ok());
        let first = number(1).unwrap_or(0) as u8;
        let second = number(2).unwrap_or(0);
        let third = number(3).unwrap_or(0);

        match args[0] {
            "nodes" => self.bootstrap(first, &args[2..]),
            "silence" => self.silence(args),
            "timeout" => self.timeout(first),
            "elect" => self.elect(first),
            "run" => self.deliver(None, true),
            "settle" => self.deliver(None, false),
            "deliver" => self.deliver(Some((first, second as u8)), true),
            "flush" => {
                self.node(first)?.is_slow = false;
                self.step(usize::from(first) - 1)
            }
            "write" => self.write(first, args.get(2).copied().unwrap_or_default()),
            "fill" => self.fill(first, second, third),
            "load" => self.load(first, second, third as usize),
            "read" => self.read(first, args.get(2).copied().unwrap_or("it")),
            "change" => self.change(first, &args[2..]),
            "transfer" => {
                let to = number(2).map(|to| NodeId(to as u8));
                let now = self.node(first)?.now;
                let handed = self.raft(first)?.transfer_leadership(now, to);
                handed.map_err(|why| why.to_string())?;
                self.step(usize::from(first) - 1)
            }
            "snapshot" => self.snapshot(first, second as usize),
            "inject" => self.inject(first, args),
            "status" => self.print_status(),
            "log" => self.print_logs(),
            "peers" => self.print_peers(first),
            other => Err(format!("unknown command {other}")),
        }
    }

    /// Advances the nodes' clocks by an election timeout, so that they accept a new leader.
    fn silence(&mut self, args: &[&str]) -> StepResult {
        let timeout = self.settings.election_timeout;
        for arg in &args[1..] {
            let node = self.node(arg.parse().map_err(|_| "which node?")?)?;
            node.now = node.now + timeout;
        }
        Ok(())
    }

    fn timeout(&mut self, number: u8) -> StepResult {
        let deadline = self.raft(number)?.next_deadline();
        let node = self.node(number)?;
        node.now = node.now.max(deadline);
        self.step(usize::from(number) - 1)
    }

    /// Makes the node leader in as few steps as possible.
    fn elect(&mut self, number: u8) -> StepResult {
        for node in self
            .nodes
            .iter_mut()
            .filter(|it| it.member.node.0 != number)
        {
            node.now = node.now + self.settings.election_timeout;
        }
        self.timeout(number)?;
        self.deliver(None, false)?;
        self.timeout(number)?;
        self.deliver(None, false)?;
        self.output.clear();
        match self.raft(number)?.status().role {
            RaftRole::Leader => Ok(()),
            role => Err(format!("node {number} is {role:?}")),
        }
    }

    fn write(&mut self, number: u8, text: &str) -> StepResult {
        let position = self.raft(number)?.propose(text.as_bytes().into());
        let position = position.map_err(|why| why.to_string())?;
        let _ = writeln!(self.output, "{position}");
        self.step(usize::from(number) - 1)
    }

    /// Proposes large entries, one per message.
    fn fill(&mut self, number: u8, count: u64, bytes: u64) -> StepResult {
        for done in 0..count {
            let data = vec![0; bytes as usize].into();
            if let Err(why) = self.raft(number)?.propose(data) {
                return Err(format!("{done} accepted, then: {why}"));
            }
            self.step(usize::from(number) - 1)?;
        }
        Ok(())
    }

    /// Commits large entries, taking snapshots of the given size when due.
    fn load(&mut self, number: u8, count: u64, snapshot: usize) -> StepResult {
        for _ in 0..count {
            self.fill(number, 1, 20_000)?;
            self.deliver(None, false)?;
            for node in 1..=self.nodes.len() as u8 {
                if self.raft(node).is_ok_and(|raft| raft.is_snapshot_due()) {
                    self.snapshot(node, snapshot)?;
                }
            }
        }
        Ok(())
    }

    fn read(&mut self, number: u8, name: &str) -> StepResult {
        let node = self.node(number)?;
        let now = node.now;
        let ticket = self
            .raft(number)?
            .begin_read(now)
            .map_err(|why| why.to_string())?;
        self.node(number)?.reads.push((ticket, name.to_string()));
        self.step(usize::from(number) - 1)
    }

    /// Changes the membership. In `change 1 +4 ^4 v3 -2`, `+` adds a node, `^` promotes, `v` demotes and `-` removes.
    fn change(&mut self, number: u8, args: &[&str]) -> StepResult {
        let mut changes = Vec::new();
        for arg in args {
            let (sign, node) = arg.split_at(1);
            let node = node.parse().map_err(|_| "which node?")?;
            let member = self.node(node)?.member;
            changes.push(match sign {
                "+" => MembershipChange::Add(member),
                "^" => MembershipChange::Promote(member.node),
                "v" => MembershipChange::Demote(member.node),
                _ => MembershipChange::Remove(member.node),
            });
        }
        let changed = self.raft(number)?.change_membership(&changes);
        changed.map_err(|why| why.to_string())?;
        self.step(usize::from(number) - 1)
    }

    fn snapshot(&mut self, number: u8, padding: usize) -> StepResult {
        let node = self.node(number)?;
        let now = node.now;
        let state = node.state.clone();
        let raft = self.raft(number)?;
        let mut builder = raft.begin_snapshot(now, 0).ok_or("nothing was applied")?;
        let written = builder.write(state.as_bytes());
        let written = written.and_then(|()| builder.write(&vec![0; padding]));
        written.map_err(|_| "too long")?;
        let _ = writeln!(
            self.output,
            "{number} has a snapshot at {}",
            builder.snapshot().at
        );
        self.raft(number)?.save_snapshot(builder);
        self.step(usize::from(number) - 1)?;
        let node = self.node(number)?;
        if let Some(needed) = node.raft.as_ref().and_then(|raft| raft.oldest_needed_lsn()) {
            node.log.checkpoint(needed);
        }
        Ok(())
    }

    /// Delivers a message given in hex. This lets scenarios test messages that the current code never sends.
    fn inject(&mut self, number: u8, args: &[&str]) -> StepResult {
        let byte = |arg: &&str| u8::from_str_radix(arg, 16).map_err(|why| why.to_string());
        let bytes: Result<Vec<_>, _> = args[2..].iter().map(byte).collect();
        let node = self.node(number)?;
        let raft = node.raft.as_mut().ok_or("it is off")?;
        let from = NodeId(99);
        raft.receive(node.now, from, &bytes?)
            .map_err(|why| why.to_string())
    }

    fn print_status(&mut self) -> StepResult {
        for node in &self.nodes {
            let number = node.member.node;
            let _ = match &node.raft {
                None => writeln!(self.output, "{number}  off"),
                Some(raft) => {
                    let view = raft.status();
                    let role = view.role;
                    let term = view.term;
                    let members = describe_members(raft.membership());
                    writeln!(
                        self.output,
                        "{number}  {role:9}  term {term}  last {}  committed {}  {members}  \"{}\"",
                        view.last, view.commit, node.state
                    )
                }
            };
        }
        Ok(())
    }

    fn print_logs(&mut self) -> StepResult {
        for node in &self.nodes {
            let entries: Vec<_> = node.entries.values().map(String::as_str).collect();
            let _ = writeln!(self.output, "{}  {}", node.member.node, entries.join(", "));
        }
        Ok(())
    }

    fn print_peers(&mut self, number: u8) -> StepResult {
        let peers: Vec<_> = self.raft(number)?.peers().collect();
        for peer in peers {
            let flow = match peer.state {
                ReplicationState::Probe => "probe".to_string(),
                ReplicationState::Replicate => "stream".to_string(),
                ReplicationState::Snapshot(done, all) => format!("snapshot {done} of {all}"),
            };
            let new_disk = peer.new_identity.map(|it| format!(", now has disk {it}"));
            let _ = writeln!(
                self.output,
                "{}  {flow}: matched {}, next {}, {} messages in flight{}",
                peer.member.node,
                peer.matched,
                peer.next,
                peer.messages_in_flight,
                new_disk.unwrap_or_default()
            );
        }
        Ok(())
    }
}
