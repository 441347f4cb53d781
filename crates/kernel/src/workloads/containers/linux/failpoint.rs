//! `debug migration`: stalls the migration of a Linux container at one step.
//!
//! Most steps last only milliseconds. The stall gives a test the time to end a node or a link at exactly that step.

use crate::subsystem::*;
use crate::workloads::containers::{Containers, Lookup};
use rayos_base::log::Level;
use rayos_base::report::Report;
use rayos_base::time::Duration;

/// It is longer than a failover, so that a node that was cut off goes on after it has been replaced.
const STALL: Duration = Duration::from_secs(10);

named_enum! {
    /// The source has the first three steps, and the destination the other two.
    #[derive(Clone, Copy, PartialEq, Eq)]
    pub(crate) enum MigrationStep {
        Copied => "copied",
        Saved => "saved",
        GivenUp => "given-up",
        Committed => "committed",
        Attached => "attached",
    }
}

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "debug",
    actions! {
        "migration" [required("STEP", ArgumentKind::Keyword(&MigrationStep::NAMES))]
            "stall the next migration of a Linux container for 10 s at this step", ADMINISTER, mutating(arm);
    },
)];

fn arm(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    cx.check_debug()?;
    cx.get_mut::<Containers>().failpoint = call.text(0).and_then(MigrationStep::parse);
    report.text("").line("the next migration will stall");
    Ok(CommandOutcome::Done)
}

/// Returns at once, unless `debug migration` has named `step`.
pub(super) async fn pass(cx: &mut TaskContext, step: MigrationStep) {
    let armed = cx.with(|kernel, _| {
        let failpoint = &mut kernel.get_mut::<Containers>().failpoint;
        failpoint.take_if(|it| *it == step)
    });
    if armed.is_some() {
        let text = format_args!("a migration stalls on purpose at the step {step}");
        cx.with(|kernel, _| kernel.write_log(Level::Warn, "containers", text));
        cx.sleep(STALL).await;
    }
}
