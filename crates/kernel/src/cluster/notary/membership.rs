//! `bft members`, `join`, `admit`, `remove`: who belongs to the ledger.

use super::commands::{NODE, PATIENCE, enter, is_read, show};
use super::running::Running;
use super::{Notary, Stage};
use crate::subsystem::*;
use ed25519_dalek::VerifyingKey;
use rayos_base::digest::{Hex, parse_hex};
use rayos_base::report::Report;
use rayos_pbft::{Change, Member, Sizes};

pub const ROWS: Rows = &[more(
    "bft",
    actions! {
        "members" [] "show the members' keys, and changes that they have agreed to", LOOK,
            ask(|call, _, _| show(call, members));
        "join" [required("LEDGER", Word::Text)]
            "find the ledger with that name, and show how its members admit this node", ADMINISTER, change(join);
        "admit" [required("NODE", NODE), required("KEY", Word::Text)]
            "agree to a new member, or to a new key of one", ADMINISTER, change(admit);
        "remove" [required("NODE", NODE)] "agree to remove a member", ADMINISTER, change(remove);
        "withdraw" [] "take back this node's admit or remove", ADMINISTER, change(|_, _, _| consent(None));
    },
)];

fn members(_: Option<u64>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let running = around.get::<Notary>().running()?;
    let mut table = report.table("members", columns![node key]);
    for member in running.members().list() {
        table.row(cells! { member.node, format_args!("{}", Hex(&member.key)) });
    }
    let mut table = report.table("open changes", columns![node agrees_to]);
    for it in running.party.bft.members() {
        if let Some(change) = it.agrees_to {
            table.row(cells! { it.member.node, format_args!("{change}") });
        }
    }
    Ok(())
}

pub fn show_outsider(running: &Running, report: &mut Report) {
    let (name, Member { node, key }) = (running.founders().name(), running.own);
    let mut text = report.text("");
    text.line(format_args!("this node is not a member of ledger {name}"));
    text.line("to admit it, a quorum of the members must run:");
    text.line(format_args!("bft admit {node} {}", Hex(&key)));
}

fn digits<const BYTES: usize>(text: Option<&str>) -> Option<[u8; BYTES]> {
    parse_hex(text?, &mut [0; BYTES])?.try_into().ok()
}

fn join(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let name = digits(call.text(0));
    let name = name.ok_or("a ledger's name has 32 digits; bft status on a member shows it")?;
    let seek = |around: &mut Around, name| {
        let notary = around.get_mut::<Notary>();
        match &mut notary.stage {
            Stage::Founding(_, founding) => founding.join(name),
            Stage::Running(_) => {
                return Err("this node already has a ledger; see bft status".into());
            }
            stage => return Err(stage.reason(notary.founders)),
        }
        Ok(())
    };
    Ok(Then::wait(PATIENCE, async move |mut cx| {
        cx.until(is_read).await;
        cx.with(|around, _| seek(around, Some(name)))?;
        cx.until(|around| around.get::<Notary>().running().is_ok())
            .await;
        cx.with(|around, report| {
            match around.get::<Notary>().running() {
                Ok(running) if running.is_member() => {
                    report.text("").line("this node is one of its founders");
                }
                Ok(running) => show_outsider(running, report),
                Err(_) => {
                    seek(around, None)?;
                    return Err("no node has answered for that ledger; see cluster peers".into());
                }
            }
            Ok(())
        })
    }))
}

fn admit(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let is_usable = |key: &_| VerifyingKey::from_bytes(key).is_ok_and(|key| !key.is_weak());
    let key = digits(call.text(1)).filter(is_usable);
    consent(Some(Change::Admit(Member {
        node: call.number(0).unwrap_or_default() as u8,
        key: key.ok_or("this is not a key; bft join on the new node shows it")?,
    })))
}

fn remove(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    consent(call.number(0).map(|node| Change::Remove(node as u8)))
}

fn consent(change: Option<Change>) -> Result<Then, Failure> {
    Ok(Then::wait(PATIENCE, async move |mut cx| {
        let document = enter(&mut cx, |bft, now| bft.consent(now, change)).await?;
        let state = &document.certificate.checkpoint.state;
        let agreeing = state.consents.iter().filter(|it| Some(it.1) == change);
        let quorum = Sizes::of(state.numbers.len()).quorum;
        match agreeing.count() {
            _ if change.is_none() => cx.say(format_args!("this node's consent is withdrawn")),
            _ if state.agreed == change => {
                let Sizes {
                    members, quorum, ..
                } = document.next_members().sizes();
                cx.say(format_args!(
                    "agreed; from now on, {quorum} of {members} members must sign"
                ));
            }
            0 => return Err("the members have changed meanwhile; see bft members".into()),
            count => cx.say(format_args!(
                "{count} of {quorum} agree; run the same command on other members"
            )),
        }
        Ok(())
    }))
}
