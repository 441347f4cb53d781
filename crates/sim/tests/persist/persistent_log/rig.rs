//! Test rig: a machine with a disk, driven through its console.

use rayos_base::disk::SECTOR_BYTES;
use rayos_base::log::Level;
use rayos_base::time::Duration;
use rayos_kernel::subsystem::Machine as _;
use rayos_sim::framed::Answer;
use rayos_sim::{DiskSettings, Settings, World};

const DISK_MIB: u64 = 24;

pub struct Rig(pub World);

impl Rig {
    /// A machine with a formatted disk.
    pub fn new() -> Self {
        let mut rig = Self(World::single(Settings {
            command_line: "shell=framed debug=1".to_string(),
            disks: vec![DiskSettings::ssd(DISK_MIB)],
            // Without an RTC, nothing is logged at boot, so the test's message remains the last one in the log.
            rtc: None,
            ..Settings::default()
        }));
        rig.quiesce();
        rig.0.format_disk(0, "disk0");
        rig.quiesce();
        rig
    }

    /// Runs until everything is written and sealed.
    pub fn quiesce(&mut self) {
        self.0.run_for(Duration::from_secs(2));
        self.0.serial(0).take_output();
    }

    pub fn run(&mut self, line: &str) -> Answer {
        self.0.exec(0, line)
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn run_ok(&mut self, line: &str) -> String {
        self.0.exec_ok(0, line)
    }

    pub fn log(&mut self, text: &str) {
        let now = self.0.now();
        let log = self.0.machine(0).log();
        log.write(now, Level::Warn, "test", format_args!("{text}"));
        self.0.wake(0);
        self.quiesce();
    }

    pub fn crash(&mut self) {
        self.0.crash(0);
        self.0.run_for(Duration::from_secs(1));
        self.0.restart(0);
        self.quiesce();
    }

    /// Enters the confirmation code that accepts the loss of a damaged log. Returns the text of the confirmation
    /// prompt.
    pub fn accept_loss(&mut self, log: &str) -> String {
        let shown = self.run(&format!("storage accept-loss {log}"));
        let command = shown.text.split("use the log again: ").nth(1);
        let command = command.unwrap_or_else(|| panic!("no code in {}", shown.text));
        let answer = self.run(command.trim());
        assert!(answer.has_succeeded, "{}", answer.text);
        self.quiesce();
        shown.text
    }

    /// Changes every copy of `text` directly on the disk; returns the number of copies.
    pub fn tamper(&mut self, text: &[u8], change: impl Fn(&mut [u8])) -> usize {
        let disk = &mut self.0.machine(0).disks[0];
        let windows = disk.durable_contents().windows(text.len()).enumerate();
        let offsets = windows.filter(|(_, window)| *window == text);
        let offsets: Vec<usize> = offsets.map(|(at, _)| at).collect();
        for at in &offsets {
            let sector = (at / SECTOR_BYTES) as u64;
            disk.tamper(sector, |sector| change(&mut sector[at % SECTOR_BYTES..]));
        }
        offsets.len()
    }

    pub fn field(&mut self, line: &str, name: &str) -> String {
        let text = self.run(line).text;
        let mut values = text.lines().filter_map(|line| line.strip_prefix(name));
        let value = values.next();
        let value = value.unwrap_or_else(|| panic!("no {name} in {text}"));
        value.trim().to_string()
    }
}
