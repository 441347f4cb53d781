//! Runs the simulator's scenario files against a real kernel.
//!
//! The short form skips a scenario that needs a boot of its own, if the simulator runs it too.

use rayos_sim::scenario::{self, Scenario, TargetKind};
use rayos_tests::form;
use rayos_tests::scenario::MachineTarget;
use xtask::workspace;

#[test]
fn every_scenario_gets_its_answers_from_a_real_kernel() {
    let mut failures = Vec::new();
    let mut run_count = 0;
    let mut shared = Vec::new();
    for path in scenario::files(&workspace::root()).unwrap() {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).unwrap();
        let scenario = Scenario::parse(&name, &text).unwrap();
        if scenario.only == Some(TargetKind::Sim) {
            continue;
        }
        let is_in_short_form = scenario.shares_machine || scenario.only.is_some();
        if !is_in_short_form && !form::is_long_run() {
            continue;
        }
        run_count += 1;
        if scenario.shares_machine {
            shared.push(scenario);
            continue;
        }
        match MachineTarget::for_scenario(&scenario) {
            Ok(mut target) => failures.extend(scenario.run(&mut target).failures),
            Err(error) => failures.push(format!("{name}: {error:#}")),
        }
    }
    let mut target = MachineTarget::for_scenario(&Scenario::default()).unwrap();
    for scenario in shared {
        failures.extend(scenario.run(&mut target).failures);
    }
    assert!(run_count > 0, "there is no scenario for a real kernel");
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
