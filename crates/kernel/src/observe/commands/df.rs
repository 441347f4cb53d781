//! `df`: the free space for files, in the pool, in the store and for history.

use crate::cluster::kv::Database;
use crate::observe::Lookup;
use crate::storage::Storage;
use crate::storage::chunks::Chunks;
use crate::storage::commands::files::{file_request, report_file_request};
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_fat::files::{FILE_COMMAND_TIMEOUT, FileAction};
use rayos_history::StreamClass;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Storage,
    "df",
    "show the free space for files, volumes, the store and history",
    "Reclaimed is what belonged to no file, as power cuts leave it, and was freed since the boot.",
    &[sole_action(&[], DISK_READ, mutating(run))],
)
.with_examples(&["df"])];

fn run(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let request = file_request("", FileAction::CountFree)?;
    Ok(CommandOutcome::wait(
        FILE_COMMAND_TIMEOUT,
        async move |mut cx| {
            report_file_request(&mut cx, request).await?;
            cx.with(|kernel, report| {
                add_space("pool", kernel.get::<Storage>().pool_space(), report);
                add_space("store", kernel.get::<Database>().space(), report);
                let history = &kernel.get::<Chunks>().store;
                for class in StreamClass::ALL {
                    let space = (history.used_bytes(class), history.current_budget(class));
                    add_space(class.name(), Some(space), report);
                }
            });
            Ok(())
        },
    ))
}

fn add_space(title: &'static str, space: Option<(u64, u64)>, report: &mut Report) {
    if let Some((used, total)) = space {
        report
            .fields(title)
            .count("total_bytes", total)
            .count("used_bytes", used)
            .count("free_bytes", total.saturating_sub(used));
    }
}
