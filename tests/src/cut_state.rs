//! Reads a guest's disk contents for comparison with the expected state.

use rayos_sim::life::{State, Texts, VOLUME};

use crate::lab::guest::Guest;
use crate::report::Report;

/// Reads files, objects and snapshot names, but not snapshot contents.
pub fn read(guest: &mut Guest) -> anyhow::Result<State> {
    let mut state = State::default();
    for file in guest.run("ls")?.texts("files", "name")? {
        let report = guest.run(&format!("cat {file}"))?;
        state.files.insert(file, lines(&report)?);
    }
    for key in guest
        .run(&format!("storage list {VOLUME}"))?
        .texts("keys", "key")?
    {
        let report = guest.run(&format!("storage get {VOLUME} {key}"))?;
        let text = report.lines("value")?.join("\n");
        state.objects.insert(key, text);
    }
    for name in guest.run("storage snapshots")?.texts("snapshots", "name")? {
        state.snapshots.insert(name, Texts::new());
    }
    Ok(state)
}

fn lines(report: &Report) -> anyhow::Result<String> {
    let lines = report.lines("")?;
    Ok(lines.iter().map(|line| format!("{line}\n")).collect())
}
