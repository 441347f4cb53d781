//! Runs every scenario in `scenarios`; `RAYOS_REWRITE=1` rewrites them.

use crate::lab::ScenarioCluster;
use rayos_testkit::scenario::Scenario;

#[test]
fn every_scenario_gets_its_answers() {
    let is_rewrite = std::env::var_os("RAYOS_REWRITE").is_some_and(|value| value == "1");
    let files = std::fs::read_dir("tests/simulation/scenarios").expect("the folder is there");
    let mut paths: Vec<_> = files
        .map(|file| file.expect("it is readable").path())
        .collect();
    paths.sort();
    assert!(paths.len() >= 40, "only {} scenarios", paths.len());

    let mut failures = Vec::new();
    for path in paths {
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let text = std::fs::read_to_string(&path).expect("it is text");
        let outcome = match Scenario::parse(&name, &text) {
            Ok(scenario) => scenario.run(&mut ScenarioCluster::default()),
            Err(why) => {
                failures.push(why);
                continue;
            }
        };

        if is_rewrite && outcome.rewritten != text {
            std::fs::write(&path, outcome.rewritten).expect("it can be written");
        } else {
            failures.extend(outcome.failures);
        }
    }

    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
