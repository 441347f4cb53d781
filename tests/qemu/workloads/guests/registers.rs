//! Tests the state of a guest's processor.

use super::*;

#[test]
fn guests_on_one_core_share_no_registers() -> Result<()> {
    let mut node = Node::with_disk(config().cores(1), GuestOs::Small, 64 << 20)?;
    share_one_core(&mut node)
}

pub(super) fn share_one_core(node: &mut Node) -> Result<()> {
    keep_registers_apart(node)?;
    // A debug trap changes DR6 while the core holds it.
    assert_eq!(node.run_in_guest("first", "step")?, "3 traps");
    keep_registers_loaded_between_exits(node)
}

pub(super) fn keep_registers_apart(node: &mut Node) -> Result<()> {
    for (name, value) in [("first", 5), ("second", 10)] {
        node.start(name, "kernel=vmlinuz mem=8")?;
        node.expect_log(name, "guest program runs")?;
        swap(node, name, 0, value)?;
    }
    swap(node, "first", 5, 6)?;
    node.run("vm clone first copy")?;
    swap(node, "second", 10, 11)?;
    swap(node, "copy", 6, 7)?;
    swap(node, "first", 6, 8)?;
    node.run_all(&["compress level fast", "compress run"])?;
    assert_eq!(node.run_in_guest("second", "nmi")?, "2 handled");
    Ok(())
}

/// Lets the guests of `keep_registers_apart` take turns while they change and check their registers.
fn keep_registers_loaded_between_exits(node: &mut Node) -> Result<()> {
    const LOADS_MIN: u64 = 100;
    let guests = [("first", 1), ("second", 8)];
    for (name, first) in guests {
        node.run(&format!("vm type {name} churn {first}"))?;
    }

    // Its thread pre-empts a slice, and runs a third guest with AES between the exits.
    let (_, checks) = node.try_run("selftest hardware")?;
    ensure!(checks.contains("a guest ran"), "{checks}");

    for (name, _) in guests {
        let before = ExitStatistics::read(node, name)?;
        let after = poll::until("the guest's turns", WITHIN, || {
            let now = ExitStatistics::read(node, name)?;
            Ok((now.loads >= before.loads + LOADS_MIN).then_some(now))
        })?;
        let exits = after.exits - before.exits;
        let loads = after.loads - before.loads;
        // A slice has room for hundreds of exits. Without the registers staying loaded, each would need a load.
        ensure!(exits >= 2 * loads, "{name}: {loads} loads in {exits} exits");
    }

    for (name, first) in guests {
        node.run(&format!("vm type {name} q"))?;
        node.expect_log(name, " wrong.")?;
        let result = node.expect_log(name, &format!("churn {first}: "))?;
        ensure!(result.starts_with("0 wrong."), "{name}: {result}");
    }
    Ok(())
}

struct ExitStatistics {
    exits: u64,
    loads: u64,
}

impl ExitStatistics {
    fn read(node: &mut Node, name: &str) -> Result<Self> {
        let stats = node.run(&format!("vm stats {name}"))?;
        Ok(Self {
            exits: stats.number_column("exits", "count")?.iter().sum(),
            loads: stats.number("machine", "register_loads")?,
        })
    }
}

pub(super) fn swap(node: &mut Node, name: &str, old: u64, new: u64) -> Result<()> {
    let found: Vec<u64> = serde_json::from_str(&node.run_in_guest(name, &format!("swap {new}"))?)?;
    ensure!(
        found.len() >= 15 && found.iter().all(|it| *it == old),
        "{name} left {old} in its registers, and found {found:?}"
    );
    Ok(())
}
