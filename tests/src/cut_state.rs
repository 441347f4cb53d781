//! Reads a guest's disk contents for comparison with the expected state.

use rayos_sim::life::{ContentsByName, StorageState, VOLUME};

use crate::lab::guest::Guest;
use crate::report::Report;

/// Reads files, objects and snapshot names, but not snapshot contents.
pub fn read(guest: &mut Guest) -> anyhow::Result<StorageState> {
    let mut state = StorageState::default();
    for file in guest.run("ls")?.text_column("files", "name")? {
        let report = guest.run(&format!("cat {file}"))?;
        state.files.insert(file, lines(&report)?);
    }
    for key in guest
        .run(&format!("storage keys list {VOLUME}"))?
        .text_column("keys", "key")?
    {
        let report = guest.run(&format!("storage keys get {VOLUME} {key}"))?;
        let text = report.lines("value")?.join("\n");
        state.objects.insert(key, text);
    }
    for name in guest
        .run("storage snapshots")?
        .text_column("snapshots", "name")?
    {
        state.snapshots.insert(name, ContentsByName::new());
    }
    Ok(state)
}

fn lines(report: &Report) -> anyhow::Result<String> {
    let lines = report.lines("")?;
    Ok(lines.iter().map(|line| format!("{line}\n")).collect())
}
