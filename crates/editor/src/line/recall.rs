//! Up and Down: history navigation, filtered by the typed prefix.

use super::LineEditor;

/// The history entry currently replacing the unsaved line.
#[derive(Debug)]
pub(crate) struct Recall {
    age: usize,
    /// Length of the unsaved line's prefix that recalled lines must share.
    prefix: usize,
}

impl LineEditor {
    pub(super) fn recall_older(&mut self) {
        let (from, prefix) = match &self.recall {
            Some(recall) => (recall.age + 1, recall.prefix),
            None => {
                self.unsaved.set_truncated(self.buffer.text());
                (0, self.buffer.cursor())
            }
        };
        let beginning = &self.unsaved[..prefix];
        let mut lines = self.history.newest_first().enumerate().skip(from);
        match lines.find(|(_, line)| line.starts_with(beginning) && *line != self.buffer.text()) {
            Some((age, line)) => {
                self.buffer.set(line);
                self.is_overlong = false;
                self.recall = Some(Recall { age, prefix });
            }
            None => self.has_rung = true,
        }
    }

    pub(super) fn recall_newer(&mut self) {
        let Some(recall) = &mut self.recall else {
            self.has_rung = true;
            return;
        };
        let beginning = &self.unsaved[..recall.prefix];
        let lines = self.history.newest_first().enumerate().take(recall.age);
        let newer = lines
            .filter(|(_, line)| line.starts_with(beginning) && *line != self.buffer.text())
            .last();
        if let Some((age, line)) = newer {
            recall.age = age;
            self.buffer.set(line);
        } else {
            self.buffer.set(&self.unsaved);
            self.recall = None;
        }
    }
}
