//! The `bft` and `audit notary` commands.

use super::survival::{ENDED, check_alive, has_ended, local_ledger};
use super::{Lookup, Notary};
use crate::security::Security;
use crate::security::measured::boot::RootOfTrust;
use crate::storage::Storage;
use crate::storage::commands::files::read_file;
use crate::subsystem::*;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Hex, sha256};
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};
use rayos_base::time::{Duration, Instant};
use rayos_pbft::{Bft, BftError, ByzantineConfig, ByzantineFault, NotaryDocument};

pub(super) const NODE: ArgumentKind = ArgumentKind::Number { min: 1, max: 254 };
const COUNT: Argument =
    optional("COUNT", ArgumentKind::Number { min: 1, max: 256 }).named("--count");
const ENTRY: Argument = required(
    "ENTRY",
    ArgumentKind::Number {
        min: 1,
        max: u64::MAX,
    },
);
const FAULTS: [&str; ByzantineFault::ALL.len() + 1] = {
    let mut names = ["none"; ByzantineFault::ALL.len() + 1];
    let mut index = 0;
    while index < ByzantineFault::ALL.len() {
        names[index + 1] = ByzantineFault::NAMES[index];
        index += 1;
    }
    names
};

macro_rules! shown {
    ($look:ident) => {
        read_only_async(|_, _, _| show(None, $look))
    };
    ($look:ident, $argument:ident) => {
        read_only_async(|call, _, _| show(call.number($argument), $look))
    };
}

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Cluster,
    "bft",
    "a ledger that a few dishonest nodes cannot forge",
    "",
    actions! {
        "status" [] "show the ledger, and this node's part in it", READ_ONLY, shown!(status);
        "append" [required("TEXT", ArgumentKind::Text)]
            "add an entry, and show a certificate that proves it", ADMINISTER, mutating(append);
        "file" [required("FILE", ArgumentKind::File)]
            "add the name and the SHA-256 of a file", ADMINISTER_TO_FILE, mutating(file);
        "entries" [COUNT] "show the newest entries that this node has", READ_ONLY, shown!(entries, COUNT);
        "read" [COUNT]
            "show the newest entries, once a quorum confirms that none is missing", READ_ONLY, read_only_async(read);
        "certificate" [ENTRY]
            "show the certificate of an entry again", READ_ONLY, shown!(certificate, ENTRY);
        "views" [] "show the members, and who should lead in their opinion", READ_ONLY, shown!(views);
        "consensus" [] "show what is being agreed on, and how many have signed", READ_ONLY, shown!(consensus);
        "checkpoints" [] "show the newest batches, and who has signed them", READ_ONLY, shown!(checkpoints);
        "verify" [] "check all entries and signatures that this node has", READ_ONLY, read_only_async(verify);
        "inject" [required("LIE", ArgumentKind::Keyword(&FAULTS)), any_number_of("NODE", NODE)]
            "have this node lie, together with others (debug=1)", ADMINISTER, mutating(inject);
    },
).with_examples(&["bft status"])];

pub(super) const AUDIT_COMMANDS: CommandTable = &[extend_command(
    "audit",
    actions! {
        "notary" [] "compare the trail with its heads in the ledger", READ_ONLY, shown!(audit);
    },
)];

/// The timeout of a notary command. It is long enough for several leaders to fail in a row.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const FILE_BYTES_MAX: usize = 1 << 20;
const DEFAULT_ROWS: u64 = 16;
/// The maximum number of bytes of an entry's text to show. The certificate has the full text.
const TEXT_BYTES_SHOWN: usize = 128;

type Render = fn(Option<u64>, &KernelContext, &mut Report) -> Result<(), Failure>;

/// Runs `render` once start-up has read the disk and obtained the key from the TPM.
pub(super) fn show(number: Option<u64>, render: Render) -> CommandResult {
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        cx.wait_until(is_loaded).await;
        cx.with(|kernel, report| render(number, kernel, report))
    }))
}

pub(super) fn is_loaded(cx: &KernelContext) -> bool {
    let is_tpm_known = *cx.get::<Security>().measured.root_of_trust() != RootOfTrust::Unknown;
    is_tpm_known && !cx.get::<Storage>().is_preparing() && !cx.get::<Notary>().is_starting()
}

fn status(_: Option<u64>, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let running = match local_ledger(cx) {
        Ok(running) => running,
        Err(reason) => {
            report.text("").line(format_args!("{}", reason.text));
            return Ok(());
        }
    };
    if !running.is_member() {
        if has_ended(cx) {
            report.text("").line(ENDED);
        } else {
            super::membership::show_non_member(running, report);
        }
        return Ok(());
    }

    let view = running.consensus.bft.status();
    let mut fields = report.fields("ledger");
    fields
        .value("name", format_args!("{}", running.founders().ledger_name()))
        .value("epoch", running.consensus.bft.state().epoch)
        .value("members", view.sizes.members)
        .value("faults_tolerated", view.sizes.faulty)
        .value("quorum", view.sizes.quorum)
        .value("entries", view.entries)
        .value("head", format_args!("{}", Hex(&view.head)));

    let mut fields = report.fields("this node");
    fields.value("node", running.node()).text(
        "key",
        if running.secret.is_in_tpm {
            "in the TPM"
        } else {
            "on the disk"
        },
    );
    if view.is_changing {
        fields.text("leader", "is being replaced");
    } else {
        fields.value(
            "leader",
            running.members().node_of(view.leader).unwrap_or_default(),
        );
    };
    fields
        .value("view", view.view)
        .value("waiting", view.requests);

    let members = running.members().list().iter();
    let present = members.filter(|it| running.consensus.is_alive(cx.now(), it.node));
    if let Some(error) = view.error {
        fields.value("problem", format_args!("{error}"));
    } else if has_ended(cx) {
        fields.text("problem", ENDED);
    } else if present.count() < view.sizes.quorum {
        fields.text("problem", "too few members answer; see bft views");
    }
    if running.consensus.is_byzantine() {
        fields.text("byzantine", "yes; see bft inject");
    }

    report.fields("messages").counters(&view.counters);
    Ok(())
}

fn append(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let text = call.text(0).unwrap_or_default().as_bytes().to_vec();
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        certify(&mut cx, &text).await
    }))
}

fn file(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(0).unwrap_or_default());
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let content = read_file(&mut cx, &path, FILE_BYTES_MAX).await?;
        let digest = sha256(&[&content]);
        let text = alloc::format!("{}  {path}", Hex(&digest));
        certify(&mut cx, text.as_bytes()).await
    }))
}

async fn certify(cx: &mut TaskContext, text: &[u8]) -> Result<(), Failure> {
    let document = submit(cx, |bft, now| bft.append_entry(now, text)).await?;
    cx.with_report(|report| document.report(report));
    Ok(())
}

/// Waits until the entry submitted by `write` is in the ledger.
pub(super) async fn submit(
    cx: &mut TaskContext,
    write: impl FnOnce(&mut Bft, Instant) -> Result<u64, BftError>,
) -> Result<NotaryDocument, Failure> {
    cx.wait_until(|kernel| is_loaded(kernel) && !kernel.get::<Notary>().is_bootstrapping())
        .await;
    let receiver = cx.request(|kernel, reply| {
        check_alive(kernel)?;
        let now = kernel.now();
        let running = kernel.get_mut::<Notary>().running_mut()?;
        let number = write(&mut running.consensus.bft, now)?;
        running.writers.push((number, reply));
        Ok::<_, Failure>(())
    });
    Ok(receiver.await??)
}

fn read(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let count = call.number(COUNT);
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        cx.wait_until(is_loaded).await;
        let confirmed = cx.request(|kernel, reply| {
            check_alive(kernel)?;
            let now = kernel.now();
            let number = u64::from_le_bytes(kernel.random_bytes());
            let running = kernel.get_mut::<Notary>().running_mut()?;
            running.consensus.bft.begin_read(now, number)?;
            running.readers.push((number, reply));
            Ok::<_, Failure>(())
        });
        confirmed.await?;
        cx.with(|kernel, report| entries(count, kernel, report))
    }))
}

fn entries(number: Option<u64>, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let running = local_ledger(cx)?;
    let count = number.unwrap_or(DEFAULT_ROWS);
    let first = (running.consensus.bft.status().entries + 1).saturating_sub(count);
    let mut table = report.table("entries", columns![entry node text]);
    for entry in running.consensus.bft.entries(first.max(1)) {
        let text = String::from_utf8_lossy(&entry.request.text);
        let text = Text::<TEXT_BYTES_SHOWN>::truncated(&text);
        table.row(cells! { entry.entry, entry.node, text.as_str() });
    }
    Ok(())
}

fn certificate(
    number: Option<u64>,
    cx: &KernelContext,
    report: &mut Report,
) -> Result<(), Failure> {
    let running = local_ledger(cx)?;
    let document = running.document(number.unwrap_or_default());
    document
        .ok_or("this node does not have that entry; see bft entries")?
        .report(report);
    Ok(())
}

fn views(_: Option<u64>, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let running = local_ledger(cx)?;
    let view = running.consensus.bft.status();
    let mut table = report.table(
        "members",
        columns![node reachable entries leader requested_view equivocated],
    );
    for member in running.consensus.bft.members() {
        let wants = member
            .requested_view
            .filter(|wants| *wants >= view.view && view.is_changing);
        table.row(cells! {
            member.member.node, Value::Bool(running.consensus.is_alive(cx.now(), member.member.node)), member.entries,
            Value::Bool(member.signer == view.leader && !view.is_changing),
            wants, Value::Bool(member.has_equivocated)
        });
    }
    Ok(())
}

fn consensus(_: Option<u64>, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let running = local_ledger(cx)?;
    let columns = columns![batch entries prepared committed executed members];
    let mut table = report.table("batches", columns);
    for slot in running.consensus.bft.open_slots() {
        table.row(cells! {
            slot.sequence, slot.entries, slot.prepares, slot.commits, slot.executions,
            running.consensus.bft.status().sizes.quorum
        });
    }
    Ok(())
}

fn checkpoints(_: Option<u64>, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let running = local_ledger(cx)?;
    let mut table = report.table("checkpoints", columns![batch entries signed_by head]);
    let bft = &running.consensus.bft;
    let older = bft
        .decided_batches()
        .count()
        .saturating_sub(DEFAULT_ROWS as usize);
    for decided in bft.decided_batches().skip(older) {
        let checkpoint = &decided.checkpoint;
        let members = &bft.epochs().epoch(checkpoint.state.epoch).members;
        let mut signers = String::new();
        for (signer, _) in &checkpoint.proof.0 {
            let comma = if signers.is_empty() { "" } else { "," };
            signers += &alloc::format!("{comma}{}", members.node_of(*signer).unwrap_or_default());
        }
        table.row(cells! {
            checkpoint.state.sequence, checkpoint.state.entries, signers.as_str(),
            format_args!("{}", Hex(&checkpoint.state.head))
        });
    }
    Ok(())
}

fn verify(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        cx.wait_until(is_loaded).await;
        let receiver = cx.with(|kernel, _| {
            let (order, work) = local_ledger(kernel)?.verification_job();
            Ok::<_, Failure>(kernel.start_job(order, work)?)
        });
        let batches = receiver?.await?.map_err(|batch| {
            Failure::new(format_args!("batch {batch} does not match its signatures"))
        })?;
        cx.print_line(format_args!("all signatures are valid; batches: {batches}"));
        Ok(())
    }))
}

fn inject(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    if !cx.boot_view().config.is_debug {
        return Err("lies are disabled; boot with debug=1 to enable them".into());
    }
    let seed = u64::from_le_bytes(cx.random_bytes());
    let fault = call.text(0).and_then(ByzantineFault::parse);
    let others = call.rest().iter();
    let others: Vec<u8> = others.filter_map(|node| node.parse().ok()).collect();
    let running = cx.get_mut::<Notary>().running_mut()?;
    running
        .consensus
        .inject_faults(fault.map(|fault| ByzantineConfig {
            faults: alloc::vec![fault],
            colluders: others,
            seed,
        }));
    report.text("").line(match fault {
        Some(_) => "this node lies from now on, until it reboots",
        None => "this node tells the truth again",
    });
    Ok(CommandOutcome::Done)
}

fn audit(_: Option<u64>, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let notary = cx.get::<Notary>();
    let chain = cx.get::<Security>().audit.chain();
    let comparison = notary.heads.compare(local_ledger(cx)?, chain);
    if let Some(entries) = comparison.differs_at {
        return Err(Failure::new(format_args!(
            "the trail was rewritten: after {entries} entries it had another head"
        )));
    }
    report
        .fields("heads in the ledger")
        .count("matching", comparison.matching)
        .count("expired", comparison.evicted);
    Ok(())
}
