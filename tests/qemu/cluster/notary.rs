//! The BFT ledger on real nodes, with the maximum tolerated number of Byzantine members and every injectable fault.

use std::collections::HashSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_pbft::NotaryDocument;
use rayos_pbft::{ByzantineFault, QuorumSizes};
use rayos_tests::report::Report;
use rayos_tests::{form, poll, xtask_binary};
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::workspace::TempDir;

/// Timeout for ledger operations. It allows for replacing several Byzantine leaders on a busy host.
const WITHIN: Duration = Duration::from_secs(120);
/// The faults without `--long`: a leader that lies, one that must be replaced, and forged senders.
const SHORT_FAULTS: [ByzantineFault; 3] = [
    ByzantineFault::Equivocate,
    ByzantineFault::Silence,
    ByzantineFault::Impersonate,
];

struct Rig {
    cluster: Cluster,
    /// Entries whose append was acknowledged on an honest node.
    texts: Vec<String>,
    ledgers: HashSet<String>,
    disks: TempDir,
}

impl Rig {
    fn boot(nodes: u8) -> anyhow::Result<Rig> {
        let mut plan = ClusterConfig::bootstrapped(nodes, "debug=1");
        // In a four-node cluster, each node verifies signatures on a second core; with seven nodes, each has a single
        // core.
        plan.machine = plan.machine.cores(if nodes == 4 { 2 } else { 1 });
        plan.has_tpm = true;
        let disks = TempDir::new()?;
        plan.disks = Some(disks.path().into());
        Ok(Rig {
            cluster: Cluster::boot(&plan)?,
            texts: Vec::new(),
            ledgers: HashSet::new(),
            disks,
        })
    }

    /// Appends an entry and verifies its certificate offline.
    fn append(&mut self, node: u8, text: &str) -> anyhow::Result<String> {
        let certificate = poll::until(text, WITHIN, || {
            let answer = self.cluster.run(node, &format!("bft append \"{text}\""))?;
            Ok(answer.ok.then_some(answer.output))
        })?;
        let document = NotaryDocument::from_shell_output(&certificate);
        let document = document.map_err(|error| anyhow::anyhow!("{error}: {certificate}"))?;
        let verdict = document.verify();
        ensure!(verdict.is_ok(), "{verdict:?}: {certificate}");
        ensure!(*document.certificate.text == *text.as_bytes());
        self.ledgers.insert(document.ledger_name().to_string());
        self.texts.push(text.to_string());
        Ok(certificate)
    }

    fn entries(&mut self, node: u8) -> anyhow::Result<Vec<String>> {
        let answer = self.cluster.run(node, "bft entries --count 256 | json")?;
        Report::parse(&answer.output)?.text_column("entries", "text")
    }

    /// Waits until `nodes` have identical ledgers that contain every acknowledged entry.
    fn expect_one_ledger(&mut self, nodes: &[u8]) -> anyhow::Result<()> {
        ensure!(self.ledgers.len() == 1, "{:?}", self.ledgers);
        poll::until("one ledger on all nodes", WITHIN, || {
            let mut seen = HashSet::new();
            for node in nodes {
                seen.insert(self.entries(*node)?);
            }
            let has_all = |entries: &Vec<String>| self.texts.iter().all(|it| entries.contains(it));
            Ok((seen.len() == 1 && seen.iter().all(has_all)).then_some(()))
        })
    }

    /// Finds the leader by asking each node in turn. A node reports no leader while it is the only one requesting a
    /// view change.
    fn leader(&mut self, nodes: &[u8]) -> anyhow::Result<u8> {
        let mut nodes = nodes.iter().cycle();
        poll::until("a leader", WITHIN, || {
            let at = *nodes.next().context("no nodes")?;
            let answer = self.cluster.run(at, "bft status | json")?;
            let report = Report::parse(&answer.output)?;
            let leader = report.fields("this node")?["leader"].as_u64();
            Ok(leader.and_then(|leader| u8::try_from(leader).ok()))
        })
    }

    /// Temporarily injects `fault` into as many colluding nodes as the protocol tolerates, including the leader.
    fn run_with_fault(&mut self, fault: &str) -> anyhow::Result<()> {
        let all: Vec<u8> = self.cluster.node_numbers().collect();
        let leader = self.leader(&all)?;
        let next = all.iter().cycle().skip(usize::from(leader) - 1);
        let mut next = next.take(all.len()).copied();
        let byzantine: Vec<u8> = next
            .by_ref()
            .take(QuorumSizes::of(all.len()).faulty)
            .collect();
        let honest: Vec<u8> = next.collect();
        let colluders: String = byzantine.iter().map(|node| format!(" {node}")).collect();
        self.run_on(&byzantine, &format!("bft inject {fault}{colluders}"))?;
        for node in &honest {
            self.append(*node, &format!("{fault} at node {node}"))?;
        }
        self.expect_one_ledger(&honest)?;
        self.run_on(&byzantine, "bft inject none")?;
        // Wait for the formerly Byzantine nodes to catch up before the next fault is injected into other nodes.
        self.expect_one_ledger(&all)
    }

    fn run_on(&mut self, nodes: &[u8], line: &str) -> anyhow::Result<()> {
        for node in nodes {
            let answer = self.cluster.run(*node, line)?;
            ensure!(answer.ok, "{line}: {}", answer.output);
        }
        Ok(())
    }

    /// The number of the newest entry that contains `needle`.
    fn find(&mut self, node: u8, needle: &str) -> anyhow::Result<u64> {
        poll::until(needle, WITHIN, || {
            let answer = self.cluster.run(node, "bft entries --count 256 | json")?;
            let report = Report::parse(&answer.output)?;
            let texts = report.column("entries", "text")?;
            let index = texts
                .iter()
                .rposition(|text| text.to_string().contains(needle));
            let numbers = report.column("entries", "entry")?;
            Ok(index.and_then(|index| numbers[index].as_u64()))
        })
    }

    /// Anchors a node's audit trail; returns a directory with its TPM quote, exported from node 1.
    fn export_quote(&mut self, node: u8) -> anyhow::Result<TempDir> {
        self.run_on(&[node], "audit anchor")?;
        let entry = self.find(1, &format!("TPM quote of node {node}"))?;
        let certificate = self.cluster.run(1, &format!("bft certificate {entry}"))?;
        let scratch = TempDir::new()?;
        let directory = scratch.path().to_string_lossy().into_owned();
        let arguments = ["bft", "verify", "-", "--quote", &directory];
        let output = xtask_binary::call(&arguments, &certificate.output, WITHIN)?;
        ensure!(output.success, "{output:?}");
        Ok(scratch)
    }

    /// Checks that the ledger exposes a node that rewrites its audit trail.
    fn expect_audit_rewrite_detected(&mut self, node: u8) -> anyhow::Result<()> {
        let quote = self.export_quote(node)?;
        let nonce = fs::read_to_string(quote.path().join("nonce.hex"))?;
        let heads = self.cluster.run(1, "bft checkpoints")?;
        ensure!(
            heads.output.contains(nonce.trim()),
            "{nonce}: {}",
            heads.output
        );
        self.find(node, &format!("TPM quote of node {node}"))?;
        self.run_on(&[node], "audit notary")?;
        self.run_on(&[node], "debug audit rewrite 3")?;
        let answer = self.cluster.run(node, "audit notary")?;
        ensure!(
            !answer.ok && answer.output.contains("rewritten"),
            "{}",
            answer.output
        );
        Ok(())
    }

    /// Restarts a node whose secret key is stored only in its TPM.
    fn expect_return(&mut self, node: u8) -> anyhow::Result<()> {
        self.cluster.crash(node)?;
        self.cluster.start(&[node])?;
        let answer = self.cluster.run(node, "bft status | match key")?;
        ensure!(answer.output.contains("in the TPM"), "{}", answer.output);
        self.append(node, "it is back")?;
        Ok(())
    }

    /// Checks that a node with a new disk cannot append until a quorum admits its new key. Returns the node's first
    /// certificate.
    fn expect_admission(&mut self, node: u8) -> anyhow::Result<String> {
        self.cluster.crash(node)?;
        for file in fs::read_dir(self.disks.path().join(format!("node{node}")))? {
            let path = file?.path();
            if path.extension().is_some_and(|it| it == "img") {
                fs::remove_file(path)?;
            }
        }
        self.cluster.start(&[node])?;
        let join = self.suggested_command(node, "bft status", "bft join")?;
        let admit = self.suggested_command(node, &join, "bft add")?;
        let others: Vec<u8> = self
            .cluster
            .node_numbers()
            .filter(|it| *it != node)
            .collect();
        for other in &others[..QuorumSizes::of(others.len() + 1).quorum] {
            ensure!(!self.cluster.run(node, "bft append early")?.ok);
            self.run_on(&[*other], &admit)?;
        }
        let certificate = self.append(node, "it has a new key")?;
        let read = self.cluster.run(others[0], "bft read")?;
        ensure!(read.output.contains("it has a new key"), "{}", read.output);
        Ok(certificate)
    }

    /// The command that a node suggests at the end of its output.
    fn suggested_command(&mut self, node: u8, line: &str, start: &str) -> anyhow::Result<String> {
        poll::until(start, WITHIN, || {
            let output = self.cluster.run(node, line)?.output;
            Ok(output.find(start).map(|at| output[at..].trim().to_string()))
        })
    }
}

fn run_all_faults(nodes: u8) -> anyhow::Result<()> {
    let mut rig = Rig::boot(nodes)?;
    rig.append(2, "the first entry")?;
    rig.expect_audit_rewrite_detected(2)?;
    let certificate = rig.expect_admission(4)?;
    rig.expect_return(3)?;
    // Forged view-change requests are remembered longest, so that fault goes last.
    let mut faults = form::short_or_long(SHORT_FAULTS.to_vec(), ByzantineFault::ALL.to_vec());
    faults.sort_by_key(|fault| *fault == ByzantineFault::ForgeViews);
    for fault in faults.into_iter().map(ByzantineFault::name) {
        let began = std::time::Instant::now();
        rig.run_with_fault(fault).context(fault)?;
        println!("{nodes} nodes, {fault}: {:.1?}", began.elapsed());
    }
    let arguments = ["bft", "verify", "-"];
    let output = xtask_binary::call(&arguments, &certificate, WITHIN)?;
    ensure!(
        output.success && output.stdout.contains("it has a new key"),
        "{output:?}"
    );
    Ok(())
}

#[test]
#[ignore = "the scenario `notary.txt` and `tpm2_tools_accept_the_quote_in_a_certificate` are the short form"]
fn honest_nodes_agree_with_one_of_four_byzantine() -> anyhow::Result<()> {
    run_all_faults(4)
}

#[test]
#[ignore = "seven nodes take minutes"]
fn honest_nodes_agree_with_two_of_seven_colluding() -> anyhow::Result<()> {
    run_all_faults(7)
}

mod interop {
    use std::process::Command;

    use xtask::process;

    use super::*;

    #[test]
    fn tpm2_tools_accept_the_quote_in_a_certificate() -> anyhow::Result<()> {
        // Boot two nodes, because a single node does not anchor its audit trail in the ledger.
        let mut rig = Rig::boot(2)?;
        rig.append(1, "the first entry")?;
        let quote = rig.export_quote(1)?;
        let program = process::find_program("tpm2_checkquote").context("no tpm2-tools")?;
        let mut command = Command::new(program);
        command.current_dir(quote.path());
        let nonce = fs::read_to_string(quote.path().join("nonce.hex"))?;
        command.args("-u ak.pem -m quote.msg -s quote.sig -g sha256 -q".split(' '));
        command.arg(nonce.trim());
        process::checked_output(&mut command, WITHIN).map(drop)
    }
}
