//! `bft`: the ledger, and what its members agree on; `audit notary`.

use super::Notary;
use super::document::Document;
use crate::security::Security;
use crate::security::measured::boot::Root;
use crate::storage::Storage;
use crate::storage::commands::files::read_whole;
use crate::subsystem::*;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Hex, sha256};
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};
use rayos_base::time::{Duration, Instant};
use rayos_pbft::{Bft, Lie, Lies, Refusal};

pub const NODE: Word = Word::Number {
    least: 1,
    most: 254,
};
const COUNT: Word = Word::Number {
    least: 1,
    most: 256,
};
const ENTRY: Word = Word::Number {
    least: 1,
    most: u64::MAX,
};
const LIES: [&str; Lie::ALL.len() + 1] = {
    let mut names = ["none"; Lie::ALL.len() + 1];
    let mut index = 0;
    while index < Lie::ALL.len() {
        names[index + 1] = Lie::ALL[index].1;
        index += 1;
    }
    names
};

macro_rules! shown {
    ($look:ident) => {
        ask(|call, _, _| show(call, $look))
    };
}

pub const ROWS: Rows = &[command(
    Group::Cluster,
    "bft",
    "a ledger that a few dishonest nodes cannot forge",
    "",
    actions! {
        "status" [] "show the ledger, and this node's part in it", LOOK, shown!(status);
        "append" [required("TEXT", Word::Text)]
            "add an entry, and show a certificate that proves it", ADMINISTER, change(append);
        "file" [required("FILE", Word::File)]
            "add the name and the SHA-256 of a file", ADMINISTER_TO_FILE, change(file);
        "entries" [optional("COUNT", COUNT)] "show the newest entries that this node has", LOOK, shown!(entries);
        "read" [optional("COUNT", COUNT)]
            "show the newest entries, once a quorum confirms that none is missing", LOOK, ask(read);
        "certificate" [required("ENTRY", ENTRY)]
            "show the certificate of an entry again", LOOK, shown!(certificate);
        "views" [] "show the members, and who should lead in their opinion", LOOK, shown!(views);
        "consensus" [] "show what is being agreed on, and how many have signed", LOOK, shown!(consensus);
        "checkpoints" [] "show the newest batches, and who has signed them", LOOK, shown!(checkpoints);
        "verify" [] "check all entries and signatures that this node has", LOOK, ask(verify);
        "inject" [required("LIE", Word::Keyword(&LIES)), any_number_of("NODE", NODE)]
            "have this node lie, together with others (debug=1)", ADMINISTER, change(inject);
    },
)];

pub const AUDIT_ROWS: Rows = &[more(
    "audit",
    actions! {
        "notary" [] "compare the trail with its heads in the ledger", LOOK, shown!(audit);
    },
)];

/// Several leaders may have to fail first.
pub const PATIENCE: Duration = Duration::from_secs(30);
const FILE_BYTES_MAX: usize = 1 << 20;
const SHOWN: u64 = 16;
/// A longer one is in its certificate.
const TEXT_BYTES_SHOWN: usize = 128;

type Shown = fn(Option<u64>, &Around, &mut Report) -> Result<(), Failure>;

/// Right after the boot, the disk is still being read, or the TPM is asked for the key.
pub fn show(call: &Call<'_>, shown: Shown) -> Result<Then, Failure> {
    let number = call.number(0);
    Ok(Then::wait(PATIENCE, async move |mut cx| {
        cx.until(is_read).await;
        cx.with(|around, report| shown(number, around, report))
    }))
}

pub fn is_read(around: &Around) -> bool {
    let is_tpm_known = *around.get::<Security>().measured.root() != Root::Sought;
    is_tpm_known && !around.get::<Storage>().is_preparing() && !around.get::<Notary>().is_starting()
}

fn status(_: Option<u64>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let running = match around.get::<Notary>().running() {
        Ok(running) => running,
        Err(reason) => {
            report.text("").line(format_args!("{}", reason.text));
            return Ok(());
        }
    };
    if !running.is_member() {
        super::membership::show_outsider(running, report);
        return Ok(());
    }
    let view = running.party.bft.view();
    let mut fields = report.fields("ledger");
    fields
        .value("name", format_args!("{}", running.founders().name()))
        .value("era", running.party.bft.state().era)
        .value("members", view.sizes.members)
        .value("may_lie", view.sizes.faulty)
        .value("must_sign", view.sizes.quorum)
        .value("entries", view.entries)
        .value("head", format_args!("{}", Hex(&view.head)));
    let mut fields = report.fields("this node");
    fields.value("node", running.node()).text(
        "key",
        match running.has_key_in_tpm() {
            true => "in the TPM",
            false => "on the disk",
        },
    );
    match view.is_changing {
        true => fields.text("leader", "is being replaced"),
        false => fields.value(
            "leader",
            running.members().node(view.leader).unwrap_or_default(),
        ),
    };
    fields
        .value("view", view.view)
        .value("waiting", view.requests);
    let members = running.members().list().iter();
    let present = members.filter(|it| running.party.is_present(around.now(), it.node));
    if let Some(trouble) = view.trouble {
        fields.value("problem", format_args!("{trouble}"));
    } else if present.count() < view.sizes.quorum {
        fields.text("problem", "too few members answer; see bft views");
    }
    if running.party.is_lying() {
        fields.text("lies", "yes; see bft inject");
    }
    report.fields("messages").counters(&view.counters);
    Ok(())
}

fn append(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let text = call.text(0).unwrap_or_default().as_bytes().to_vec();
    Ok(Then::wait(PATIENCE, async move |mut cx| {
        certify(&mut cx, &text).await
    }))
}

fn file(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let path = String::from(call.text(0).unwrap_or_default());
    Ok(Then::wait(PATIENCE, async move |mut cx| {
        let content = read_whole(&mut cx, &path, FILE_BYTES_MAX).await?;
        let digest = sha256(&[&content]);
        let text = alloc::format!("{}  {path}", Hex(&digest));
        certify(&mut cx, text.as_bytes()).await
    }))
}

async fn certify(cx: &mut Cx, text: &[u8]) -> Result<(), Failure> {
    let document = enter(cx, |bft, now| bft.append(now, text)).await?;
    cx.show(|report| document.report(report));
    Ok(())
}

/// Waits until the entry that `write` makes is in the ledger.
pub async fn enter(
    cx: &mut Cx,
    write: impl FnOnce(&mut Bft, Instant) -> Result<u64, Refusal>,
) -> Result<Document, Failure> {
    cx.until(|around| is_read(around) && !around.get::<Notary>().is_founding())
        .await;
    let answer = cx.ask(|around, reply| {
        let now = around.now();
        let running = around.get_mut::<Notary>().running_mut()?;
        let number = write(&mut running.party.bft, now)?;
        running.writers.push((number, reply));
        Ok::<_, Failure>(())
    });
    Ok(answer.await??)
}

fn read(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let count = call.number(0);
    Ok(Then::wait(PATIENCE, async move |mut cx| {
        cx.until(is_read).await;
        let confirmed = cx.ask(|around, reply| {
            let (now, number) = (around.now(), u64::from_le_bytes(around.seed()));
            let running = around.get_mut::<Notary>().running_mut()?;
            running.party.bft.read(now, number)?;
            running.readers.push((number, reply));
            Ok::<_, Failure>(())
        });
        confirmed.await?;
        cx.with(|around, report| entries(count, around, report))
    }))
}

fn entries(number: Option<u64>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let running = around.get::<Notary>().running()?;
    let count = number.unwrap_or(SHOWN);
    let first = (running.party.bft.view().entries + 1).saturating_sub(count);
    let mut table = report.table("entries", columns![entry node text]);
    for entry in running.party.bft.entries(first.max(1)) {
        let text = String::from_utf8_lossy(&entry.request.text);
        let text = Text::<TEXT_BYTES_SHOWN>::cut_from(&text);
        table.row(cells! { entry.entry, entry.node, text.as_str() });
    }
    Ok(())
}

fn certificate(number: Option<u64>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let running = around.get::<Notary>().running()?;
    let document = running.document(number.unwrap_or_default());
    document
        .ok_or("this node does not have that entry; see bft entries")?
        .report(report);
    Ok(())
}

fn views(_: Option<u64>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let running = around.get::<Notary>().running()?;
    let view = running.party.bft.view();
    let mut table = report.table(
        "members",
        columns![node answers has_written leads wants_view was_caught_lying],
    );
    for member in running.party.bft.members() {
        let wants = member
            .wants
            .filter(|wants| *wants >= view.view && view.is_changing);
        table.row(cells! {
            member.member.node, Value::Bool(running.party.is_present(around.now(), member.member.node)), member.entries,
            Value::Bool(member.signer == view.leader && !view.is_changing),
            wants.map_or(Value::Unknown, Value::from), Value::Bool(member.is_liar)
        });
    }
    Ok(())
}

fn consensus(_: Option<u64>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let running = around.get::<Notary>().running()?;
    let columns = columns![batch entries prepared committed executed of];
    let mut table = report.table("batches", columns);
    for slot in running.party.bft.open_slots() {
        let entries = slot.entries.map_or(Value::Unknown, Value::from);
        table.row(cells! {
            slot.sequence, entries, slot.prepares, slot.commits, slot.executions,
            running.party.bft.view().sizes.quorum
        });
    }
    Ok(())
}

fn checkpoints(_: Option<u64>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let running = around.get::<Notary>().running()?;
    let mut table = report.table("checkpoints", columns![batch entries signed_by head]);
    let newest: Vec<_> = running
        .party
        .bft
        .decided()
        .rev()
        .take(SHOWN as usize)
        .collect();
    for decided in newest.into_iter().rev() {
        let checkpoint = &decided.checkpoint;
        let members = &running
            .party
            .bft
            .lineage()
            .era(checkpoint.state.era)
            .members;
        let mut signers = String::new();
        for (signer, _) in &checkpoint.proof.0 {
            let comma = if signers.is_empty() { "" } else { "," };
            signers += &alloc::format!("{comma}{}", members.node(*signer).unwrap_or_default());
        }
        table.row(cells! {
            checkpoint.state.sequence, checkpoint.state.entries, signers.as_str(),
            format_args!("{}", Hex(&checkpoint.state.head))
        });
    }
    Ok(())
}

fn verify(_: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    Ok(Then::wait(PATIENCE, async move |mut cx| {
        cx.until(is_read).await;
        let answer = cx.with(|around, _| {
            let (order, work) = around.get::<Notary>().running()?.verification();
            Ok::<_, Failure>(around.start_job(order, work)?)
        });
        let batches = answer?.await?.map_err(|batch| {
            Failure::new(format_args!("batch {batch} does not match its signatures"))
        })?;
        cx.say(format_args!("all signatures are valid; batches: {batches}"));
        Ok(())
    }))
}

fn inject(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    if !around.boot().config.is_debug {
        return Err("lies are disabled; boot with debug=1 to enable them".into());
    }
    let seed = u64::from_le_bytes(around.seed());
    let named = call.text(0).unwrap_or_default();
    let lie = Lie::ALL.iter().find(|(_, name)| *name == named);
    let others = call.arguments.iter().skip(1);
    let others: Vec<u8> = others.filter_map(|node| node.parse().ok()).collect();
    let running = around.get_mut::<Notary>().running_mut()?;
    running.party.lie(lie.map(|(lie, _)| Lies {
        ways: alloc::vec![*lie],
        accomplices: others,
        seed,
    }));
    report.text("").line(match lie {
        Some(_) => "this node lies from now on",
        None => "this node tells the truth again",
    });
    Ok(Then::Done)
}

fn audit(_: Option<u64>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let notary = around.get::<Notary>();
    let chain = around.get::<Security>().audit.chain();
    let comparison = notary.heads.compare(notary.running()?, chain);
    if let Some(entries) = comparison.differs_at {
        return Err(Failure::new(format_args!(
            "the trail was rewritten: after {entries} entries it had another head"
        )));
    }
    report
        .fields("heads in the ledger")
        .count("matching", comparison.matching)
        .count("older_than_the_trail", comparison.left);
    Ok(())
}
