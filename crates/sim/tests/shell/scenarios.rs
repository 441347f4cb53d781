//! Runs every scenario file on a simulated machine.
//!
//! `RAYOS_REWRITE=1` updates the expected output. `RAYOS_SCENARIO=WORD,WORD` selects files by path.

use rayos_sim::scenario::{self, Scenario, SimTarget, TargetKind};
use std::path::{Path, PathBuf};

#[test]
fn every_scenario_gets_its_answers() {
    let is_rewrite = std::env::var_os("RAYOS_REWRITE").is_some_and(|value| value == "1");
    let chosen = std::env::var("RAYOS_SCENARIO").unwrap_or_default();
    let mut failures = Vec::new();

    let files = scenario::files(Path::new("../..")).unwrap();
    let is_chosen = |path: &PathBuf| {
        chosen
            .split(',')
            .any(|word| path.to_string_lossy().contains(word))
    };
    assert!(
        files.iter().any(is_chosen),
        "no scenario matches {chosen:?}"
    );

    for path in files.into_iter().filter(is_chosen) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).unwrap();
        let scenario = match Scenario::parse(&name, &text) {
            Ok(scenario) => scenario,
            Err(reason) => {
                failures.push(reason);
                continue;
            }
        };
        if scenario.only == Some(TargetKind::Qemu) {
            continue;
        }

        let outcome = scenario.run(&mut SimTarget::for_scenario(&scenario));
        if is_rewrite && outcome.rewritten != text {
            std::fs::write(&path, outcome.rewritten).unwrap();
        } else {
            failures.extend(outcome.failures);
        }
    }

    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
