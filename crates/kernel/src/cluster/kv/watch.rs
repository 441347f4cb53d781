//! `kv watch`: waits for keys to be changed through any node.

use super::{Database, Lookup};
use crate::storage::Storage;
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::oneshot::Sender;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_redis::entry::WorkBudget;
use rayos_redis::glob;
use rayos_redis::state::StoreState;

/// The time limit of a watch, which is one working day. Ctrl-C ends it earlier.
const TIMEOUT: Duration = Duration::from_secs(8 * 3600);

const COUNT: Argument =
    optional("COUNT", ArgumentKind::Number { min: 1, max: 1000 }).named("--count");

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "kv",
    actions! {
        "watch" [required("PATTERN", ArgumentKind::Text), COUNT]
            "wait until keys change, and show which", ADMINISTER, mutating(watch);
    },
)];

/// The length to which key names are truncated, to bound memory. A name can be as long as a command.
const NAME_BYTES: usize = 128;

/// A key, and the type of its current value.
type Change = (Text<NAME_BYTES>, &'static str);

/// Active watches; at most one per shell session.
#[derive(Default)]
pub(super) struct KeyWatches(Vec<Watch>);

struct Watch {
    pattern: Box<str>,
    count: usize,
    seen: Vec<Change>,
    reply: Sender<Vec<Change>>,
}

impl KeyWatches {
    fn add(&mut self, watch: Watch, state: &mut StoreState) {
        self.0.push(watch);
        state.track_changes(true);
    }

    /// Reports the changes of the entry that was just applied.
    pub(super) fn on_executed(&mut self, state: &mut StoreState) {
        if self.0.is_empty() {
            return;
        }

        // If matching a key against the pattern takes too much work, treat it as a match, so that no change is missed.
        let budget = WorkBudget::default();
        state.drain_changes(&mut |key, item| {
            let (name, kind) = match key {
                Some(key) => (
                    String::from_utf8_lossy(&key[..key.len().min(NAME_BYTES)]),
                    item.map_or("deleted", |item| item.value.type_name()),
                ),
                None => ("*".into(), "all deleted or replaced"),
            };
            for watch in &mut self.0 {
                let is_wanted = key.is_none_or(|key| {
                    glob::is_match(watch.pattern.as_bytes(), key, &budget) != Ok(false)
                });
                if is_wanted && watch.seen.len() < watch.count {
                    watch.seen.push((Text::truncated(&name), kind));
                }
            }
        });

        self.0.retain_mut(|watch| {
            let is_done = watch.seen.len() >= watch.count;
            if is_done {
                watch.reply.send_replace(core::mem::take(&mut watch.seen));
            }
            !is_done && !watch.reply.is_closed()
        });
        state.track_changes(!self.0.is_empty());
    }
}

fn watch(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let pattern = call.text(0).unwrap_or_default().into();
    let count = call.number(COUNT).unwrap_or(1) as usize;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        cx.wait_until(|kernel| !kernel.get::<Storage>().is_preparing())
            .await;
        let changes = cx.request(|kernel, reply| {
            kernel.get::<Database>().check_unsplit()?;
            let running = kernel.get_mut::<Database>().running_mut()?;
            let watch = Watch {
                pattern,
                count,
                seen: Vec::new(),
                reply,
            };
            running.watches.add(watch, &mut running.replica.state);
            Ok::<_, Failure>(())
        });
        let changes = changes.await?;
        cx.with_report(|report| {
            let mut table = report.table("changes", columns![key type]);
            for (key, kind) in &changes {
                table.row(cells! { key.as_str(), *kind });
            }
        });
        Ok(())
    }))
}
