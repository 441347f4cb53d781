//! Runs commands in a node's framed shell.

use crate::World;
use crate::framed::{Answer, Decoder};
use rayos_base::file_sink::FileSink;
use rayos_base::time::Duration;
use rayos_fat::files::{FileAction, FileRequest};
use rayos_kernel::storage::Storage;

/// Every command finishes or fails within this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

impl World {
    /// Types a line, even if the kernel is busy; returns the answer if it arrives in time.
    pub fn try_ask(&mut self, node: usize, line: &str, within: Duration) -> Option<Answer> {
        self.serial(node).take_arrived();
        self.feed(node, format!("{line}\n").as_bytes());
        self.read_answer(node, within)
    }

    /// Waits for the answer to a line typed earlier.
    pub fn read_answer(&mut self, node: usize, within: Duration) -> Option<Answer> {
        let (mut decoder, mut answer) = (Decoder::default(), None);
        self.run_until(within, |world| {
            let bytes = world.serial(node).take_arrived();
            answer = decoder.answers(&bytes).pop().or(answer.take());
            answer.is_some()
        });
        answer
    }

    pub fn ask(&mut self, node: usize, line: &str) -> Answer {
        let answer = self.try_ask(node, line, ANSWER_TIMEOUT);
        answer.unwrap_or_else(|| panic!("no answer to {line}"))
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn answer_of(&mut self, node: usize, line: &str) -> String {
        let answer = self.ask(node, line);
        assert!(answer.has_succeeded, "{line}: {}", answer.text);
        answer.text
    }

    /// Writes a file to the exchange partition, as if from another computer.
    pub fn put_file(&mut self, node: usize, path: &str, bytes: &[u8]) -> Result<(), String> {
        let request =
            FileRequest::new(path, FileAction::Receive).map_err(|error| error.to_string())?;
        let files = &mut self.kernel(node).cx().get_mut::<Storage>().files;
        let file = files.start(request, None)?;
        let (mut rest, mut outcome) = (bytes, None);
        self.run_until(ANSWER_TIMEOUT, |world| {
            let files = &mut world.kernel(node).cx().get_mut::<Storage>().files;
            rest = &rest[files.write(file, rest)..];
            if rest.is_empty() {
                files.end(file);
            }
            outcome = outcome.take().or_else(|| files.outcome(file));
            outcome.is_some()
        });
        let outcome = outcome.ok_or("the disk does not answer")?;
        outcome.map(|_| ()).map_err(|error| error.to_string())
    }

    /// Formats a disk, entering the confirmation code as a user would.
    pub fn format_disk(&mut self, node: usize, disk: &str) {
        let command = format!("storage format {disk} ");
        let shown = self.answer_of(node, &command);
        let code = shown.split(&command).nth(1).and_then(|rest| rest.get(..8));
        let code = code.unwrap_or_else(|| panic!("no code in {shown}"));
        self.answer_of(node, &format!("{command}{code}"));
    }
}
