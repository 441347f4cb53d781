//! Virtual machines on a node that powers off.

use super::*;

#[test]
fn a_guest_writes_its_disk_before_the_node_powers_off_and_starts_again() -> Result<()> {
    let mut node = Node::boot(config(), GuestOs::Small)?;
    node.run("storage create data --type block --size 8M")?;
    node.start("tidy", "kernel=vmlinuz mem=16 disk=data")?;
    node.start("deaf", "kernel=vmlinuz mem=16")?;
    node.run_in_guest("tidy", "button")?;
    node.run("poweroff")?;
    node.session.wait_for_exit(WITHIN)?;
    node.shell = Guest::boot_plain(&node.config)?;
    for name in ["tidy", "deaf"] {
        node.expect_log(name, "guest program runs")?;
    }
    assert_eq!(node.run_in_guest("tidy", "read")?, "77");
    Ok(())
}
