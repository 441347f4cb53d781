//! What somebody wants of a container, such as `--name web --port 8081`.

use super::images::stem;
use super::probe::Question;
use crate::base::digest::Digest;
use crate::base::fixed::Text;
use crate::base::quantity::Quantity;
use crate::base::unit::Unit;
use crate::subsystem::{Failure, shown};
use crate::workloads::name::{self, Name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// By which a program's memory may grow unless somebody says otherwise.
const GROWTH_USUAL: usize = 4 << 20;

pub const OPTIONS: [&str; 10] = [
    "--name",
    "--port",
    "--handler",
    "--env",
    "--volume",
    "--health",
    "--memory",
    "--cpu",
    "--restart",
    "--",
];

/// Those that can be changed later.
pub const CHANGEABLE: [&str; 3] = ["--memory", "--cpu", "--restart"];

/// What happens when its program has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restart {
    Never,
    OnFailure,
    Always,
}

impl Restart {
    pub const ALL: [Self; 3] = [Self::Never, Self::OnFailure, Self::Always];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::OnFailure => "on-failure",
            Self::Always => "always",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    pub name: Name,
    /// As somebody has named it.
    pub image: String,
    /// Its program, whatever the image is called by now.
    pub digest: Digest,
    pub ports: Vec<u16>,
    /// The node speaks HTTP at its ports, and runs the program for each request.
    pub is_handler: bool,
    pub environment: Vec<String>,
    /// Volumes, with the paths where the program finds them.
    pub volumes: Vec<(Name, String)>,
    /// How it is found out whether the program is well.
    pub health: Option<Question>,
    pub arguments: Vec<String>,
    /// What its memory may grow to; 0 if nobody has said it.
    pub memory_bytes: usize,
    /// Of one core, in per cent.
    pub cpu_percent: u64,
    pub restart: Restart,
}

impl Settings {
    pub fn parse(image: &str, words: &[&str]) -> Result<Self, Failure> {
        let mut settings = Self {
            name: name_of(image),
            image: image.into(),
            digest: Digest::default(),
            ports: Vec::new(),
            is_handler: false,
            environment: Vec::new(),
            volumes: Vec::new(),
            health: None,
            arguments: Vec::new(),
            memory_bytes: 0,
            cpu_percent: 100,
            restart: Restart::Never,
        };
        settings.change(words, &OPTIONS)?;
        if settings.is_handler && settings.ports.is_empty() {
            return Err(Failure::malformed(format_args!("--handler needs a --port")));
        }
        match settings.health.is_some() && settings.ports.is_empty() {
            true => Err(Failure::malformed(format_args!("--health needs a --port"))),
            false => Ok(settings),
        }
    }

    /// Follows the options that stand there, of those that are allowed.
    pub fn change(&mut self, words: &[&str], allowed: &[&str]) -> Result<(), Failure> {
        let mut words = words.iter().copied();
        while let Some(option) = words.next() {
            if !allowed.contains(&option) {
                let known: Vec<&str> = allowed.iter().copied().filter(|it| *it != "--").collect();
                let more = match known.len() == allowed.len() {
                    true => "",
                    false => ", and arguments of the program follow --",
                };
                return Err(Failure::malformed(format_args!(
                    "unexpected \"{}\"; options are {}{more}",
                    shown(option),
                    known.join(", ")
                )));
            }
            if option == "--" {
                self.arguments = words.map(String::from).collect();
                break;
            }
            let value = words.next();
            let value =
                value.ok_or_else(|| Failure::malformed(format_args!("{option} needs a value")))?;
            self.set(option, value).ok_or_else(|| {
                let expected = expected(option);
                let value = shown(value);
                Failure::malformed(format_args!(
                    "invalid {option} \"{value}\"; expected {expected}"
                ))
            })?;
        }
        Ok(())
    }

    /// The words that `parse` makes these settings of.
    pub fn words(&self) -> Vec<String> {
        let mut words = Vec::from(["--name".into(), self.name.to_string()]);
        let mut add = |option: &str, value: String| words.extend([option.into(), value]);
        self.ports
            .iter()
            .for_each(|port| add("--port", port.to_string()));
        self.environment
            .iter()
            .for_each(|variable| add("--env", variable.clone()));
        self.volumes
            .iter()
            .for_each(|(volume, path)| add("--volume", format!("{volume}:{path}")));
        if let Some(question) = &self.health {
            add("--health", question.word().into());
        }
        if self.is_handler {
            add("--handler", "cgi".into());
        }
        if self.memory_bytes > 0 {
            let value = match self.memory_bytes % 1024 {
                0 => format!("{}K", self.memory_bytes / 1024),
                _ => self.memory_bytes.to_string(),
            };
            add("--memory", value);
        }
        add("--cpu", format!("{}%", self.cpu_percent));
        add("--restart", self.restart.name().into());
        if !self.arguments.is_empty() {
            words.push("--".into());
            words.extend(self.arguments.iter().cloned());
        }
        words
    }

    /// What its memory may grow to, if it wants so much from the start.
    pub fn fit(&self, least: usize, free: usize) -> Result<usize, String> {
        let most = match self.memory_bytes {
            0 => least.saturating_add(GROWTH_USUAL).min(free.max(least)),
            bytes => bytes,
        };
        if most < least {
            return Err(format!(
                "the program needs {} KiB of memory from the start; give it more with --memory",
                least >> 10
            ));
        }
        if most > free {
            return Err(format!(
                "not enough memory: {} needs {} MiB, and {} MiB are free for containers; stop one, or give the node more memory",
                self.name,
                most.div_ceil(1 << 20),
                free >> 20
            ));
        }
        Ok(most)
    }

    fn set(&mut self, option: &str, value: &str) -> Option<()> {
        match option {
            "--name" => self.name = name::parse(value)?,
            // The port in the container, as other systems have it, says nothing here: the program finds the
            // port open.
            "--port" => {
                let port = value.split(':').next()?.parse().ok();
                self.ports.push(port.filter(|port| *port != 0)?);
            }
            "--handler" => self.is_handler = (value == "cgi").then_some(true)?,
            "--env" => {
                value.split_once('=').filter(|(name, _)| !name.is_empty())?;
                self.environment.push(value.into());
            }
            "--volume" => {
                let (name, path) = value.split_once(':')?;
                let name = name::parse(name)?;
                let is_known = self.volumes.iter().any(|it| it.0 == name || it.1 == path);
                let is_valid = path.starts_with('/') && !path.contains(':');
                (is_valid && !is_known).then_some(())?;
                self.volumes.push((name, path.into()));
            }
            "--health" => self.health = Some(Question::parse(value)?),
            "--memory" => {
                let bytes = Quantity::parse(value, Unit::Bytes)?.whole()?;
                self.memory_bytes = usize::try_from(bytes).ok()?;
                (self.memory_bytes > 0).then_some(())?;
            }
            "--cpu" => {
                let percent = value.strip_suffix('%').unwrap_or(value).parse().ok();
                self.cpu_percent = percent.filter(|percent| (1..=100).contains(percent))?;
            }
            _ => {
                let restart = Restart::ALL.into_iter().find(|it| it.name() == value);
                self.restart = restart?;
            }
        }
        Some(())
    }
}

fn expected(option: &str) -> &'static str {
    match option {
        "--name" => "at most 32 letters, digits, - or _",
        "--port" => "a port of this node, such as 8081",
        "--handler" => "cgi",
        "--env" => "a variable, such as LANG=en",
        "--volume" => "a folder and where the program finds it, such as data:/data",
        "--health" => "a path that answers while the program is well, such as /health, or tcp",
        "--memory" => "a size, such as 16M",
        "--cpu" => "a share of one core, such as 50%",
        _ => "never, on-failure or always",
    }
}

/// That of the image, or of its file.
fn name_of(image: &str) -> Name {
    name::parse(stem(image)).unwrap_or_else(|| Text::cut_from("container"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_those_that_people_know() {
        let words = [
            "--name",
            "web",
            "--port",
            "8081:80",
            "--env",
            "A=1",
            "--volume",
            "data:/data",
            "--health",
            "/well",
            "--memory",
            "16M",
            "--cpu",
            "50%",
            "--restart",
            "always",
            "--",
            "--verbose",
            "x",
        ];
        let settings = Settings::parse("apps/hello.wasm", &words).expect("they are valid");
        assert_eq!(settings.name.as_str(), "web");
        assert_eq!((settings.ports[0], settings.memory_bytes), (8081, 16 << 20));
        assert_eq!(
            (settings.cpu_percent, settings.restart),
            (50, Restart::Always)
        );
        assert_eq!(settings.arguments, ["--verbose", "x"]);
        let kept = settings.words();
        let kept: Vec<&str> = kept.iter().map(String::as_str).collect();
        assert_eq!(Settings::parse("apps/hello.wasm", &kept), Ok(settings));
    }

    #[test]
    fn a_program_gets_the_memory_that_it_needs_and_some_more() {
        let plain = Settings::parse("hello:1", &[]).expect("there is nothing wrong");
        assert_eq!(plain.name.as_str(), "hello");
        assert_eq!(plain.fit(1 << 20, 9 << 20), Ok(5 << 20));
        assert_eq!(plain.fit(1 << 20, 3 << 20), Ok(3 << 20));
        assert!(plain.fit(6 << 20, 5 << 20).is_err());
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for words in [
            &["--port", "0"][..],
            &["--port"],
            &["--env", "=1"],
            &["--memory", "0"],
            &["--volume", "data"],
            &["--health", "/"],
            &["--volume", "data:data"],
            &["--volume", "a:/a", "--volume", "a:/b"],
            &["--cpu", "0"],
            &["--restart", "perhaps"],
            &["--name", "a b"],
            &["--name", "."],
            &["hello"],
        ] {
            assert!(Settings::parse("a.wasm", words).is_err(), "{words:?}");
        }
    }
}
