//! The nodes' consoles, which the tasks use in turn, and the nodes' files and logs.

use super::{Failure, Sim};
use crate::framed::{Answer, Decoder, Event, STX};
use crate::world::{ANSWER_TIMEOUT, FileUpload};
use rayos_base::time::Duration;
use rayos_kernel::subsystem::Machine;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

const CTRL_C: u8 = 0x03;
/// Even a request to a machine that is off takes time, so that a loop of requests cannot stop the clock.
const FAILURE_DELAY: Duration = Duration::from_millis(10);
const TRACED_CHARS_MAX: usize = 240;

/// The state of a console during one boot.
#[derive(Default)]
pub(super) struct Console {
    boot: u64,
    decoder: Decoder,
    /// A request is gone when its caller has given up.
    queue: VecDeque<Weak<Request>>,
    current: Option<Weak<Request>>,
    /// Whether the current answer has begun. Before that, the shell would take Ctrl-C as text.
    is_interruptible: bool,
    next_log_record: u64,
}

#[derive(Default)]
struct Request {
    line: String,
    is_sent: Cell<bool>,
    answer: RefCell<Option<Answer>>,
}

impl Console {
    fn receive(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            if byte == STX {
                self.is_interruptible = true;
            }
            if let Some(Event::Answer(answer)) = self.decoder.push(byte)
                && let Some(request) = self.current.take().and_then(|it| it.upgrade())
            {
                request.answer.replace(Some(answer));
            }
        }
    }

    /// Returns the bytes to type now.
    fn next_input(&mut self) -> Option<Vec<u8>> {
        if let Some(current) = &self.current {
            let is_abandoned = current.strong_count() == 0;
            if is_abandoned && self.is_interruptible {
                self.is_interruptible = false;
                return Some(vec![CTRL_C]);
            }
            return None;
        }
        let request = self.queue.pop_front()?.upgrade()?;
        request.is_sent.set(true);
        self.current = Some(Rc::downgrade(&request));
        self.is_interruptible = false;
        Some(format!("{}\n", request.line).into_bytes())
    }
}

impl Sim {
    /// Runs a command as the admin.
    pub async fn exec(&self, node: usize, line: &str) -> Result<String, Failure> {
        self.exec_within(node, line, ANSWER_TIMEOUT).await
    }

    /// Waits at most `within` for the console, and as long again for the answer. Then it interrupts the command.
    pub async fn exec_within(
        &self,
        node: usize,
        line: &str,
        within: Duration,
    ) -> Result<String, Failure> {
        let start = self.now();
        let result = self.await_answer(node, line, within).await;
        let took = self.now().since(start);
        let text = match &result {
            Ok(answer) => shorten(&answer.text),
            Err(reason) => reason.to_string(),
        };
        let command = format!("machine {node}> {line}");
        self.trace(format_args!("{command} [{took}] {text}"));
        match result {
            Ok(answer) if answer.has_succeeded => Ok(answer.text),
            Ok(answer) => Err(Failure::Refused(format!(
                "{command}: {}",
                answer.text.trim_end()
            ))),
            Err(reason) => Err(Failure::NoAnswer(format!("{command}: {reason}"))),
        }
    }

    /// Returns the `report` of the command's JSON output, which is a list of sections.
    pub async fn json(&self, node: usize, line: &str) -> Result<Value, Failure> {
        let text = self.exec(node, &format!("{line} --json")).await?;
        match serde_json::from_str::<Value>(&text) {
            Ok(mut answer) => Ok(answer["report"].take()),
            Err(error) => {
                let problem = format!("machine {node}> {line} --json: {error} in {text}");
                self.fail("answers are JSON", &problem);
                Err(Failure::NoAnswer(problem))
            }
        }
    }

    /// Writes a file to the exchange partition.
    pub async fn put_file(&self, node: usize, path: &str, bytes: &[u8]) -> Result<(), Failure> {
        let describe = |reason: &str| format!("writing {path} on machine {node}: {reason}");
        let refused = |reason: String| Failure::Refused(describe(&reason));
        self.sleep(FAILURE_DELAY).await;
        if !self.is_up(node) {
            return Err(Failure::NoAnswer(describe("the machine is off")));
        }
        let boot = self.boots(node);
        let mut upload =
            FileUpload::start(&mut self.world(), node, path, bytes).map_err(refused)?;
        let probe = || {
            if self.has_boot_ended(node, boot) {
                return Some(Err(Failure::NoAnswer(describe("the machine went down"))));
            }
            self.world().wake(node);
            let result = upload.poll(&mut self.world())?;
            Some(result.map_err(refused))
        };
        let result = self.until(ANSWER_TIMEOUT, probe).await;
        result.unwrap_or_else(|| Err(Failure::NoAnswer(describe("timed out"))))
    }

    async fn await_answer(
        &self,
        node: usize,
        line: &str,
        within: Duration,
    ) -> Result<Answer, &'static str> {
        if !self.is_up(node) {
            self.sleep(FAILURE_DELAY).await;
            return Err("the machine is off");
        }
        let boot = self.boots(node);
        let request = Rc::new(Request {
            line: line.into(),
            ..Request::default()
        });
        self.console(node)
            .borrow_mut()
            .queue
            .push_back(Rc::downgrade(&request));

        let has_left_queue = || request.is_sent.get() || self.has_boot_ended(node, boot);
        let turn = self.until(within, || has_left_queue().then_some(())).await;
        turn.ok_or("the console is busy or frozen")?;

        let probe = || match request.answer.take() {
            Some(answer) => Some(Ok(answer)),
            None if self.has_boot_ended(node, boot) => Some(Err("the machine went down")),
            None => None,
        };
        self.until(within, probe).await.unwrap_or(Err("timed out"))
    }

    fn has_boot_ended(&self, node: usize, boot: u64) -> bool {
        !self.is_up(node) || self.boots(node) != boot
    }

    /// The console of the node's current boot.
    fn console(&self, node: usize) -> &RefCell<Console> {
        let boot = self.boots(node);
        let console = &self.consoles[node];
        if console.borrow().boot != boot {
            console.replace(Console {
                boot,
                ..Console::default()
            });
        }
        console
    }

    pub(super) fn write_console(&self, node: usize) {
        if !self.is_up(node) || self.is_frozen(node) {
            return;
        }
        let input = self.console(node).borrow_mut().next_input();
        if let Some(bytes) = input {
            self.world().feed(node, &bytes);
        }
    }

    /// Delivers the node's answers, and copies its new log records to the trace.
    pub(super) fn read_console(&self, node: usize) {
        let mut console = self.console(node).borrow_mut();
        let mut world = self.world();
        console.receive(&world.serial(node).take_output());
        let log = world.machine(node).log();
        let written = log.view().written;
        if written == console.next_log_record {
            return;
        }
        log.visit_from(console.next_log_record, |record| {
            let level = record.level.name();
            let source = record.source;
            self.trace(format_args!(
                "machine {node} {level} {source}: {}",
                record.text
            ));
        });
        console.next_log_record = written;
    }
}

fn shorten(answer: &str) -> String {
    let words = answer.split_whitespace();
    let characters = words.flat_map(|word| word.chars().chain([' ']));
    characters.take(TRACED_CHARS_MAX).collect()
}

/// The rows of a report's table, each as an object with the columns as keys.
pub(super) fn rows(report: &Value, title: &str) -> Vec<Value> {
    let mut objects = Vec::new();
    for table in elements(report).filter(|it| it["title"] == title) {
        for row in elements(&table["rows"]) {
            let columns = elements(&table["columns"]).filter_map(Value::as_str);
            objects.push(Value::from_iter(columns.zip(elements(row).cloned())));
        }
    }
    objects
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
