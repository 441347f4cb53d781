//! The state of a machine's cores, as reported by QEMU.

use std::time::Duration;

use xtask::qemu::Machine;

use crate::poll;

/// Waits until every core has halted with interrupts off, so that it can never wake again.
pub fn wait_until_halted_for_ever(
    machine: &mut Machine,
    cores: u32,
    within: Duration,
) -> anyhow::Result<()> {
    poll::until("every core halts for ever", within, || {
        let halted =
            count_halted_for_ever(&machine.qmp().run_monitor_command("info registers -a")?);
        Ok((halted == cores as usize).then_some(()))
    })
}

/// Counts the cores in QEMU's `info registers -a` that are halted and take no interrupts.
fn count_halted_for_ever(registers: &str) -> usize {
    const INTERRUPTS_ON: u64 = 1 << 9;
    let flags_of = |line: &str| {
        let word = line.split_once("RFL=")?.1.split_whitespace().next()?;
        u64::from_str_radix(word, 16).ok()
    };
    let states = registers
        .lines()
        .filter(|line| line.contains("HLT="))
        .filter_map(|line| Some((flags_of(line)?, line.contains("HLT=1"))));
    states
        .filter(|(flags, is_halted)| *is_halted && flags & INTERRUPTS_ON == 0)
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_counts_when_halted_with_interrupts_off() {
        let line = |flags: &str, halted: u32| {
            format!(
                "CPU#0\nRAX=0000000000000000 RBX=0\n\
                 RIP=ffffffff80200000 RFL={flags} [---Z-P-] CPL=0 II=0 A20=1 SMM=0 HLT={halted}\n"
            )
        };
        let all = [
            line("00000046", 1),
            line("00000246", 1),
            line("00000046", 0),
        ]
        .concat();
        assert_eq!(count_halted_for_ever(&all), 1);
        assert_eq!(count_halted_for_ever("no cores here"), 0);
    }
}
