//! `version`: the version and how the kernel was built.

use crate::cmdline::VERSION;
use crate::subsystem::*;
use rayos_base::report::Report;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "version",
    "show the version and how the kernel was built",
    "",
    &[sole_action(&[], READ_ONLY, read_only(run))],
)
.with_examples(&["version --json"])];

fn run(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut fields = report.fields("version");
    fields
        .text("version", VERSION)
        .value("commit", known(env!("RAYOS_BUILD_COMMIT")))
        .value("rustc", known(env!("RAYOS_BUILD_RUSTC")))
        .value("profile", known(env!("RAYOS_BUILD_PROFILE")))
        .value("target", known(env!("RAYOS_BUILD_TARGET")));
    if let Some(name) = &cx.boot_view().config.name {
        fields.text("name", name);
    }
    Ok(())
}

/// Returns `None` for an empty string, which is how the build script marks an unknown value.
fn known(value: &'static str) -> Option<&'static str> {
    (!value.is_empty()).then_some(value)
}
