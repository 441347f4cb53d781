//! The default text of `rayos.cfg`.

/// The configuration of a new image, with every key commented out.
pub const DEFAULT: &str = "\
# RayOS configuration: one key=value a line; a line that begins with # is a comment.
# An unknown key or a bad value is shown at boot and by the command `status`, and stops nothing.
#
# shell=interactive     the shell on the serial port: interactive, framed, framed-json
# keymap=us             keyboard layout: us, de, fr
# ip=dhcp               or a fixed address: ip=192.168.1.21/24, with gateway= and dns=
# uplink=auto           the network port to use: auto, eth0, eth1
# log=info              least level that is logged; for one source: log=info,net=debug
# panic=reboot          what follows a panic: reboot, halt
# boot=verbose          shows each stage of the boot, to find where it stops
# safe=1                boots with one core and polled devices
# debug=1               allows the commands `debug panic`, `debug hang` and the like
";

/// Returns the default configuration with the settings in `command_line` appended, one per line.
pub fn with_command_line(command_line: &str) -> String {
    let mut text = String::from(DEFAULT);
    for word in command_line.split_ascii_whitespace() {
        text.push_str(word);
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_sets_nothing() {
        assert!(DEFAULT.lines().all(|line| line.starts_with('#')));
        assert_eq!(with_command_line("  "), DEFAULT);
    }

    #[test]
    fn each_key_of_a_command_line_gets_a_line() {
        let text = with_command_line(" debug=1  log=info,net=debug ");
        assert_eq!(
            text.strip_prefix(DEFAULT),
            Some("debug=1\nlog=info,net=debug\n")
        );
    }
}
