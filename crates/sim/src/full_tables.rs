//! A session that fills the tables of services, images, volumes and snapshots, and then runs every command on them.
//!
//! The control loop renews the leases of exclusive containers, so no command may hold it for long. The simulator runs
//! the session and counts the allocations of each step; QEMU runs it and counts instructions. `full_tables.txt` has the
//! session, and describes its format.

use crate::programs;
use rayos_base::seeds::short_or_long;
use std::collections::BTreeMap;

/// The settings of the node.
pub const SETTINGS: &str = "node=1 founders=1 cluster-key=0123456789abcdef0123456789abcdef";
/// Enough for the largest tables.
pub const MEMORY_MIB: u64 = 2048;
pub const DISK_MIB: u64 = 4096;
/// The user who exists before the session begins.
pub const ADMIN: &str = "admin";
/// The SSH command that connects to the Docker API.
pub const DOCKER: &str = "docker system dial-stdio";

/// A node that runs commands as `ssh USER@NODE COMMAND < INPUT` does.
pub trait MeasuredNode {
    /// Returns whether the command succeeded, and its output.
    fn run(&mut self, user: &str, command: &str, input: &[u8]) -> (bool, String);

    /// Lets the controllers follow the last command, and returns the work of the largest step since the last call.
    fn take_largest_step(&mut self) -> u64;
}

struct Request {
    user: String,
    line: String,
    must_fail: bool,
    input: Vec<u8>,
}

/// The requests of one line of the script.
struct Group {
    text: String,
    requests: Vec<Request>,
}

/// Runs the session and prints the largest step of each line. The error has a line for each problem.
pub fn run(node: &mut dyn MeasuredNode, script: &str, step_max: u64) -> Result<(), String> {
    let mut problems = Vec::new();
    for Group { text, requests } in parse(script)? {
        if let Some(problem) = requests.iter().find_map(|it| it.send(node).err()) {
            println!("{text}: {problem}");
            problems.push(format!("{text}: {problem}"));
        }

        let step = node.take_largest_step();
        println!("{step:>11} {text}");
        // `config apply` only sets up the tables. It parses its whole file in one step.
        let is_setup = text.contains("config apply");
        if step > step_max && !is_setup {
            problems.push(format!("{text}: a step of {step} exceeds {step_max}"));
        }
    }

    if !problems.is_empty() {
        return Err(problems.join("\n"));
    }
    Ok(())
}

/// Returns the command lines and Docker requests of the session.
pub fn lines(script: &str) -> Result<Vec<String>, String> {
    let requests = parse(script)?.into_iter().flat_map(|it| it.requests);
    Ok(requests.map(|it| it.line).collect())
}

impl Request {
    fn send(&self, node: &mut dyn MeasuredNode) -> Result<(), String> {
        let is_docker = self.line.starts_with(|it: char| it.is_ascii_uppercase());
        let (has_succeeded, output) = if is_docker {
            self.send_to_docker(node)
        } else {
            node.run(&self.user, &self.line, &self.input)
        };

        if has_succeeded != self.must_fail {
            return Ok(());
        }
        Err(format!(
            "unexpected answer to {:.80}: {output:.600}",
            self.line
        ))
    }

    fn send_to_docker(&self, node: &mut dyn MeasuredNode) -> (bool, String) {
        let length = self.input.len();
        let head = format!("{} HTTP/1.1\r\nContent-Length: {length}\r\n\r\n", self.line);
        let input = [head.as_bytes(), &self.input].concat();

        let (_, output) = node.run(&self.user, DOCKER, &input);
        (output.starts_with("HTTP/1.1 2"), output)
    }
}

fn parse(script: &str) -> Result<Vec<Group>, String> {
    let mut files = BTreeMap::<&str, String>::new();
    let mut file_name = "";
    let mut groups = Vec::new();
    for line in script.lines() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let invalid = || format!("invalid line in the script: {line}");
        if let Some(name) = line.strip_prefix("= ") {
            file_name = name;
        } else if let Some(name) = line.strip_prefix("+ ") {
            let included = files.get(name).ok_or_else(invalid)?.clone();
            files.entry(file_name).or_default().push_str(&included);
        } else if let Some(content) = line.strip_prefix("| ") {
            for copy in repeat(content).ok_or_else(invalid)? {
                let file = files.entry(file_name).or_default();
                file.push_str(&copy);
                file.push('\n');
            }
        } else {
            let copies = repeat(line).ok_or_else(invalid)?;
            let requests = copies.iter().map(|it| parse_request(it, &files));
            groups.push(Group {
                text: format!("{line:.100}"),
                requests: requests.collect::<Option<_>>().ok_or_else(invalid)?,
            });
        }
    }
    Ok(groups)
}

/// Expands `FIRST..END * TEXT`, or `FIRST..SHORT/LONG * TEXT`. Any other line stands for itself.
fn repeat(line: &str) -> Option<Vec<String>> {
    let Some((range, text)) = line.split_once(" * ").filter(|it| it.0.contains("..")) else {
        return Some(vec![line.into()]);
    };
    let (first, end) = range.split_once("..")?;
    let (short, long) = end.split_once('/').unwrap_or((end, end));

    let numbers = first.parse::<u32>().ok()?..short_or_long(short, long).parse().ok()?;
    let copies = numbers.map(|it| text.replace('%', &it.to_string()));
    Some(copies.collect())
}

fn parse_request(line: &str, files: &BTreeMap<&str, String>) -> Option<Request> {
    let (prompt, rest) = line.split_once(' ')?;
    let (command, source) = rest.split_once(" < ").unwrap_or((rest, ""));

    let input = match source.strip_suffix(".wasm") {
        Some(program) => programs::compile(program).ok()?,
        None => files.get(source).map_or(source, String::as_str).into(),
    };
    Some(Request {
        user: prompt.trim_end_matches(['>', '!']).into(),
        line: command.into(),
        must_fail: prompt.ends_with('!'),
        input,
    })
}
