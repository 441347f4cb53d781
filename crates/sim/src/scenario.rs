//! Runs scenarios against simulated machines.

pub use rayos_testkit::scenario::*;

use crate::disk::{DiskMode, DiskSettings, SimDisk};
use crate::framed::Answer;
use crate::machine::Settings;
use crate::programs;
use crate::segment::{Faults, Segment};
use crate::world::World;
use rayos_base::log::Level;
use rayos_base::time::Duration;
use rayos_kernel::subsystem::Machine;

/// Simulated time in which a command must have answered.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

pub struct SimTarget {
    world: World,
    /// The cluster network.
    lan: Segment,
    /// Index of the machine whose console is in use.
    at: usize,
    nodes: usize,
    unplugged: Vec<SimDisk>,
}

impl SimTarget {
    /// Creates the machines that the scenario specifies.
    pub fn for_scenario(scenario: &Scenario) -> Self {
        let lan = Segment::new(1);
        lan.enable_switching();
        let usual = Settings {
            command_line: format!("shell=framed {}", scenario.command_line),
            ..Settings::default()
        };
        let alone = Settings {
            disks: match &scenario.disks_mebibytes[..] {
                [] => usual.disks.clone(),
                sizes => sizes.iter().map(|size| DiskSettings::ssd(*size)).collect(),
            },
            ..usual
        };
        let machines = match scenario.nodes {
            None => vec![alone],
            Some(count) => (1..=count).map(|node| member(&alone, node, &lan)).collect(),
        };
        Self {
            lan,
            at: 0,
            nodes: machines.len(),
            world: World::new(machines),
            unplugged: Vec::new(),
        }
    }

    /// Parses a node number into a machine index.
    fn node(&self, word: &str) -> Result<usize, String> {
        let index = word
            .parse::<usize>()
            .ok()
            .and_then(|node| node.checked_sub(1));
        let index = index.filter(|index| *index < self.nodes);
        index.ok_or_else(|| format!("there is no node {word}"))
    }
}

fn member(alone: &Settings, node: u8, lan: &Segment) -> Settings {
    let own = format!("ip=off node={node} cluster-key=scenario-key-0123456789abcdef0123");
    Settings {
        seed: u64::from(node),
        command_line: format!("{own} {}", alone.command_line),
        segments: vec![Segment::new(u64::from(node)), lan.clone()],
        ..alone.clone()
    }
}

impl Target for SimTarget {
    fn run(&mut self, line: &str) -> Result<Answer, String> {
        let answer = self.world.try_exec(self.at, line, ANSWER_LIMIT);
        answer.ok_or_else(|| "no answer came in 60 s of simulated time".to_string())
    }

    fn advance(&mut self, span: Duration) -> Result<(), String> {
        self.world.run_for(span);
        Ok(())
    }

    /// Performs a scenario action:
    /// - `log LEVEL TEXT` writes a record as a driver would.
    /// - `disk well|failing|silent` sets the disk's behaviour.
    /// - `unplug` removes the last disk, and `plug` restores it.
    /// - `program NAME` copies one of `programs/` to the disk.
    /// - `at 2` switches to the console of node 2.
    /// - `cut 1 2` cuts a link, `cut 1>2` one direction; `heal` restores all.
    /// - `crash 2` and `restart 2` control a node's power.
    fn act(&mut self, action: &str) -> Result<(), String> {
        let args: Vec<&str> = action.splitn(3, ' ').collect();
        match args[..] {
            ["log", level, text] => {
                let level = Level::parse(level).ok_or_else(|| format!("no log level {level}"))?;
                let now = self.world.now();
                let log = self.world.machine(0).log();
                log.write(now, level, "world", format_args!("{text}"));
            }
            ["at", node] => self.at = self.node(node)?,
            ["cut", one, other] => {
                let one = self.node(one)?;
                let other = self.node(other)?;
                self.lan.cut(one, other);
                self.lan.cut(other, one);
            }
            ["cut", direction] => {
                let (from, to) = direction.split_once('>').ok_or("a cut is 1 2 or 1>2")?;
                self.lan.cut(self.node(from)?, self.node(to)?);
            }
            ["heal"] => self.lan.heal(),
            ["delay", millis] => {
                let millis = millis.parse().map_err(|_| "a delay is a number of ms")?;
                self.lan.set_faults(Faults {
                    delay: Duration::from_millis(millis),
                    ..Faults::default()
                });
            }
            ["crash", node] => self.world.crash(self.node(node)?),
            ["restart", node] => self.world.restart(self.node(node)?),
            ["unplug"] => {
                self.unplugged.extend(self.world.machine(0).disks.pop());
                self.world.wake(0);
            }
            ["plug"] => {
                let disk = self.unplugged.pop().ok_or("no disk was unplugged")?;
                self.world.machine(0).disks.push(disk);
                self.world.wake(0);
            }
            ["program", name] => {
                let program = programs::compile(name)?;
                self.world
                    .put_file(self.at, &format!("{name}.wasm"), &program)?;
            }
            ["disk", mode] => {
                let mode = match mode {
                    "well" => DiskMode::Healthy,
                    "failing" => DiskMode::Failing,
                    "silent" => DiskMode::Silent,
                    _ => return Err(format!("no disk is ever {mode}")),
                };
                self.world.machine(0).disks[0].set_mode(mode);
            }
            _ => return Err(format!("a simulated machine cannot \"{action}\"")),
        }
        Ok(())
    }
}
