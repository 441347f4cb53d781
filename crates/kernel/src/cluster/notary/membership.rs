//! Membership commands: `bft members`, `join`, `admit` and `remove`.

use super::commands::{NODE, TIMEOUT, is_loaded, show, submit};
use super::survival::local_ledger;
use super::{Lookup, Notary, RunningLedger, Stage};
use crate::subsystem::*;
use ed25519_dalek::VerifyingKey;
use rayos_base::digest::{Hex, parse_hex};
use rayos_base::report::Report;
use rayos_pbft::{LedgerMember, LedgerMemberChange, QuorumSizes};

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "bft",
    actions! {
        "members" [] "show the members' keys, and changes that they have agreed to", READ_ONLY,
            read_only_async(|_, _, _| show(None, members));
        "join" [required("LEDGER", ArgumentKind::Text)]
            "find the ledger with that name, and show how its members admit this node", ADMINISTER, mutating(join);
        "add" [required("NODE", NODE), required("KEY", ArgumentKind::Text)]
            "agree to a new member, or to a new key of one", ADMINISTER, mutating(admit);
        "remove" [required("NODE", NODE)] "agree to remove a member", ADMINISTER, mutating(remove);
        "cancel" [] "take back this node's add or remove", ADMINISTER, mutating(|_, _, _| consent(None));
    },
)];

fn members(_: Option<u64>, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let running = local_ledger(cx)?;
    let mut table = report.table("members", columns![node key]);
    for member in running.members().list() {
        table.row(cells! { member.node, format_args!("{}", Hex(&member.key)) });
    }
    let mut table = report.table("open changes", columns![node approves]);
    for it in running.consensus.bft.members() {
        if let Some(change) = it.agrees_to {
            table.row(cells! { it.member.node, format_args!("{change}") });
        }
    }
    Ok(())
}

pub(super) fn show_non_member(running: &RunningLedger, report: &mut Report) {
    let name = running.founders().ledger_name();
    let LedgerMember { node, key } = running.own;
    let mut text = report.text("");
    text.line(format_args!("this node is not a member of ledger {name}"));
    text.line("to admit it, a quorum of the members must run:");
    text.line(format_args!("bft add {node} {}", Hex(&key)));
}

pub(super) fn hex_array<const BYTES: usize>(text: Option<&str>) -> Option<[u8; BYTES]> {
    parse_hex(text?, &mut [0; BYTES])?.try_into().ok()
}

fn join(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = hex_array(call.text(0));
    let name = name.ok_or("a ledger's name has 32 digits; bft status on a member shows it")?;

    let seek = |kernel: &mut KernelContext, name| {
        let notary = kernel.get_mut::<Notary>();
        match &mut notary.stage {
            Stage::Bootstrapping(_, bootstrap) => bootstrap.join(name),
            Stage::Running(_) => {
                return Err("this node already has a ledger; see bft status".into());
            }
            stage => return Err(stage.reason(notary.founders)),
        }
        Ok(())
    };

    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        cx.wait_until(is_loaded).await;
        cx.with(|kernel, _| seek(kernel, Some(name)))?;
        cx.wait_until(|kernel| kernel.get::<Notary>().running().is_ok())
            .await;

        cx.with(|kernel, report| {
            match kernel.get::<Notary>().running() {
                Ok(running) if running.is_member() => {
                    report.text("").line("this node is one of its founders");
                }
                Ok(running) => show_non_member(running, report),
                Err(_) => {
                    seek(kernel, None)?;
                    return Err("no node has answered for that ledger; see cluster peers".into());
                }
            }
            Ok(())
        })
    }))
}

fn admit(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let is_usable = |key: &_| VerifyingKey::from_bytes(key).is_ok_and(|key| !key.is_weak());
    let key = hex_array(call.text(1)).filter(is_usable);
    consent(Some(LedgerMemberChange::Admit(LedgerMember {
        node: call.number(0).unwrap_or_default() as u8,
        key: key.ok_or("invalid key; bft join on the new node shows it")?,
    })))
}

fn remove(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    consent(
        call.number(0)
            .map(|node| LedgerMemberChange::Remove(node as u8)),
    )
}

fn consent(change: Option<LedgerMemberChange>) -> CommandResult {
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let document = submit(&mut cx, |bft, now| bft.consent_to(now, change)).await?;
        let state = &document.certificate.checkpoint.state;
        let agreeing = state
            .consents
            .iter()
            .filter(|(_, approved)| Some(*approved) == change);
        let quorum = QuorumSizes::of(state.numbers.len()).quorum;
        match agreeing.count() {
            _ if change.is_none() => {
                cx.print_line(format_args!("this node's consent is withdrawn"))
            }
            _ if state.agreed_change == change => {
                let QuorumSizes {
                    members, quorum, ..
                } = document.next_members().sizes();
                cx.print_line(format_args!(
                    "agreed; from now on, {quorum} of {members} members must sign"
                ));
            }
            0 => return Err("the members have changed meanwhile; see bft members".into()),
            count => cx.print_line(format_args!(
                "{count} of {quorum} agree; run the same command on other members"
            )),
        }
        Ok(())
    }))
}
