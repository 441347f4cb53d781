//! Progress reports for downloading, copying and unpacking images.

use super::pull::Blob;
use crate::subsystem::{ProgressLine, TaskContext};
use crate::workloads::containers::{Containers, Lookup};
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use core::cell::Cell;
use core::fmt;

pub(crate) struct ImageProgress {
    activity: String,
    done_bytes: Cell<u64>,
    total_bytes: u64,
    line: ProgressLine,
}

impl ImageProgress {
    /// Starts a progress report such as `pulling nginx: 3 of 70 MiB`. The user whose command runs this task sees the
    /// report. The `containers` command shows it too, until the returned value is dropped.
    pub(crate) fn start(cx: &mut TaskContext, activity: String, layers: &[Blob]) -> Rc<Self> {
        let progress = Rc::new(Self {
            activity,
            done_bytes: Cell::new(0),
            total_bytes: layers.iter().map(|it| it.size).sum(),
            line: cx.progress_line(),
        });
        cx.with(|cx, _| {
            let all = &mut cx.get_mut::<Containers>().image_progress;
            all.retain(|it| it.strong_count() > 0);
            all.push(Rc::downgrade(&progress));
        });
        cx.set_progress(progress.to_string());
        progress
    }

    pub(crate) fn advance(&self, cx: &mut TaskContext, bytes: u64) {
        self.done_bytes.set(self.done_bytes.get() + bytes);
        let now = cx.with(|cx, _| cx.now());
        self.line.set(now, self.to_string());
    }
}

impl fmt::Display for ImageProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let done = self.done_bytes.get() >> 20;
        let total = self.total_bytes.div_ceil(1 << 20);
        write!(f, "{}: {done} of {total} MiB", self.activity)
    }
}
