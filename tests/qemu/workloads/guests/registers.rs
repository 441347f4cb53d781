//! Tests the state of a guest's processor.

use super::*;

#[test]
fn guests_on_one_core_share_no_registers() -> Result<()> {
    keep_registers_apart(&mut Node::with_disk(
        config().cores(1),
        GuestOs::Small,
        64 << 20,
    )?)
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

fn swap(node: &mut Node, name: &str, old: u64, new: u64) -> Result<()> {
    let found: Vec<u64> = serde_json::from_str(&node.run_in_guest(name, &format!("swap {new}"))?)?;
    ensure!(
        found.len() >= 12 && found.iter().all(|it| *it == old),
        "{name} left {old} in its registers, and found {found:?}"
    );
    Ok(())
}
