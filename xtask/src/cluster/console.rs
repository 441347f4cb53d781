//! The cluster console: runs shell lines on nodes and injects faults.

use std::time::Duration;

use anyhow::{Context, bail};

use super::nodes::Cluster;

pub const HELP: &str = "\
LINE            run LINE at this node
! at N          go to node N
! all LINE      run LINE at every node
! nodes         list nodes, ports and cuts
! cut A B       cut the link between nodes A and B
! cut A>B       cut only the way from node A to node B
! cut A         cut node A off from all others
! heal          mend all links
! loss PERCENT  lose frames
! delay MS      delay frames
! crash N       cut the power of node N
! restart N     start node N again
! replace N     start node N with a blank disk
@ 2s            wait; also 150ms
! quit          end all nodes
";

#[derive(Debug)]
pub struct Console {
    pub cluster: Cluster,
    /// The node that receives shell lines.
    pub at: u8,
    /// The node that was last told the width of this terminal, and that width.
    width: Option<(u8, u16)>,
}

/// The result of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineOutcome {
    Succeeded,
    Failed,
    Quit,
}

/// A directive starting with `!` or `@`.
#[derive(Clone, Debug, PartialEq)]
enum Directive<'a> {
    At(u8),
    All(&'a str),
    Nodes,
    Cut(Vec<(u8, u8)>),
    CutOff(u8),
    Heal,
    Loss(f64),
    Delay(Duration),
    Crash(u8),
    Restart(u8),
    Replace(u8),
    Wait(Duration),
    Help,
    Quit,
}

impl Console {
    pub fn new(cluster: Cluster) -> Console {
        Console {
            cluster,
            at: 1,
            width: None,
        }
    }

    /// Executes a line and shows its output.
    pub fn execute(
        &mut self,
        line: &str,
        show: &mut dyn FnMut(&str),
    ) -> anyhow::Result<LineOutcome> {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            return Ok(LineOutcome::Succeeded);
        }
        match parse(line)? {
            None => self.run(self.at, line, show),
            Some(act) => self.act(act, show),
        }
    }

    fn run(
        &mut self,
        node: u8,
        line: &str,
        show: &mut dyn FnMut(&str),
    ) -> anyhow::Result<LineOutcome> {
        if let Ok(size) = rustix::termios::tcgetwinsize(std::io::stdout())
            && self.width.replace((node, size.ws_col)) != self.width
        {
            self.cluster.run(node, &format!("width {}", size.ws_col))?;
        }

        // A container may have to wait until the compiler is built.
        let answer = if line.contains("containers ") && !line.contains(" logs ") {
            self.cluster
                .session(node)?
                .run_within(line, crate::compile::BUILD_TIMEOUT)?
        } else {
            self.cluster.run(node, line)?
        };
        show(&answer.output);

        // QEMU ends when its guest resets.
        if answer.ok && line.starts_with("reboot") && answer.output.ends_with("rebooting\n") {
            self.cluster
                .session(node)?
                .wait_for_exit(Duration::from_secs(60))?;
            self.cluster.start(&[node])?;
            self.width = None;
        }

        Ok(if answer.ok {
            LineOutcome::Succeeded
        } else {
            LineOutcome::Failed
        })
    }

    fn act(
        &mut self,
        act: Directive<'_>,
        show: &mut dyn FnMut(&str),
    ) -> anyhow::Result<LineOutcome> {
        // The directive may restart a node.
        self.width = None;

        let switch = self.cluster.switch();
        let mut faults = switch.faults();
        match act {
            Directive::At(node) => {
                self.cluster.session(node)?;
                self.at = node;
            }
            Directive::All(line) => {
                let mut verdict = LineOutcome::Succeeded;
                for node in self.cluster.node_numbers() {
                    show(&format!("node {node}:\n"));
                    let result = self.run(node, line, show).unwrap_or_else(|error| {
                        show(&format!("error: {error:#}\n"));
                        LineOutcome::Failed
                    });
                    if result == LineOutcome::Failed {
                        verdict = result;
                    }
                }
                return Ok(verdict);
            }
            Directive::Nodes => show(&self.cluster.to_string()),
            Directive::Cut(links) => {
                for (from, to) in links {
                    self.cluster.cut_link(from, to)?;
                }
            }
            Directive::CutOff(node) => self.cluster.isolate(node)?,
            Directive::Heal => switch.heal(),
            Directive::Loss(percent) => {
                faults.lost_percent = percent;
                switch.set_faults(faults);
            }
            Directive::Delay(delay) => {
                faults.delay = delay;
                switch.set_faults(faults);
            }
            Directive::Crash(node) => self.cluster.crash(node)?,
            Directive::Restart(node) => self.cluster.start(&[node])?,
            Directive::Replace(node) => {
                self.cluster.replace(node)?;
                show(&format!("started node {node} with a new disk\n"));
            }
            Directive::Wait(span) => std::thread::sleep(span),
            Directive::Help => show(HELP),
            Directive::Quit => return Ok(LineOutcome::Quit),
        }

        Ok(LineOutcome::Succeeded)
    }
}

/// Parses a directive. Returns `None` if the line is meant for a node's shell.
fn parse(line: &str) -> anyhow::Result<Option<Directive<'_>>> {
    if let Some(span) = line.strip_prefix('@') {
        return Ok(Some(Directive::Wait(parse_span(span.trim())?)));
    }
    let Some(text) = line.strip_prefix('!') else {
        return Ok(None);
    };
    let text = text.trim();
    let (act, rest) = text.split_once(' ').unwrap_or((text, ""));
    let rest = rest.trim();
    Ok(Some(match act {
        "at" => Directive::At(node(rest)?),
        "all" if !rest.is_empty() => Directive::All(rest),
        "nodes" => Directive::Nodes,
        "cut" => parse_cut(rest)?,
        "heal" => Directive::Heal,
        "loss" => Directive::Loss(rest.parse().context("the loss is a number of percent")?),
        "delay" => Directive::Delay(Duration::from_millis(
            rest.parse()
                .context("the delay is a number of milliseconds")?,
        )),
        "crash" => Directive::Crash(node(rest)?),
        "restart" => Directive::Restart(node(rest)?),
        "replace" => Directive::Replace(node(rest)?),
        "help" => Directive::Help,
        "quit" => Directive::Quit,
        _ => bail!("unknown directive \"! {text}\"; see ! help"),
    }))
}

fn parse_cut(text: &str) -> anyhow::Result<Directive<'static>> {
    if let Some((from, to)) = text.split_once('>') {
        return Ok(Directive::Cut(vec![(node(from)?, node(to)?)]));
    }
    if let Some((one, other)) = text.split_once(' ') {
        let one = node(one)?;
        let other = node(other)?;
        return Ok(Directive::Cut(vec![(one, other), (other, one)]));
    }
    node(text).map(Directive::CutOff)
}

fn node(word: &str) -> anyhow::Result<u8> {
    let node = word.trim().parse().ok().filter(|node| *node > 0);
    node.with_context(|| format!("\"{word}\" is not a node; give its number"))
}

fn parse_span(text: &str) -> anyhow::Result<Duration> {
    let end = text.find(|character: char| !character.is_ascii_digit());
    let (count, unit) = text.split_at(end.unwrap_or(text.len()));
    match (count.parse(), unit.trim()) {
        (Ok(count), "ms") => Ok(Duration::from_millis(count)),
        (Ok(count), "s") => Ok(Duration::from_secs(count)),
        _ => bail!("a span is a number with ms or s, such as 150ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_isolated_node_is_not_cut_from_itself() {
        let mut console =
            Console::new(Cluster::new(&crate::cluster::ClusterConfig::new(2)).unwrap());
        console.execute("! cut 1", &mut |_| {}).unwrap();
        assert_eq!(console.cluster.switch().blocked_links(), [(0, 1), (1, 0)]);
    }

    #[test]
    fn directives_are_distinguished_from_shell_lines() {
        let act = |line| parse(line).unwrap();
        assert_eq!(act("cluster peers"), None);
        assert_eq!(act("! at 2"), Some(Directive::At(2)));
        assert_eq!(act("!all version"), Some(Directive::All("version")));
        assert_eq!(act("! cut 1 2"), Some(Directive::Cut(vec![(1, 2), (2, 1)])));
        assert_eq!(act("! cut 1>2"), Some(Directive::Cut(vec![(1, 2)])));
        assert_eq!(act("! cut 3"), Some(Directive::CutOff(3)));
        assert_eq!(
            act("@ 150ms"),
            Some(Directive::Wait(Duration::from_millis(150)))
        );
        for line in [
            "! cut",
            "! at 0",
            "! explode",
            "@ soon",
            "! all",
            "! loss much",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
