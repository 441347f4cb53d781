//! A worker: feeds a command to its shell session and buffers the response.
//!
//! The session sees the worker as a console. The response arrives between STX and ETX, followed by the verdict; see the
//! serial protocol.

use super::line::ApiCommandLine;
use crate::api::web::limits::API_RESPONSE_BYTES;
use crate::subsystem::OCTET_STREAM;
use crate::subsystem::SharedPipe;
use crate::workloads::containers::IMAGE_TIMEOUT;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::caller::Caller;
use rayos_base::console::{Console, ConsoleView};
use rayos_base::fixed::Queue;
use rayos_base::heap::TryGrow;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;
use rayos_http::JSON_CONTENT_TYPE;

const TEXT: &str = "text/plain; charset=utf-8";

const ENQ: u8 = 0x05;
const STX: u8 = 0x02;
const ETX: u8 = 0x03;

/// The longest time that a command may run, or that an upload may pause.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// These may wait for images or for Linux, and get `IMAGE_TIMEOUT` instead.
const SLOW_COMMANDS: [&str; 5] = [
    "schedule apply ",
    "project get ",
    "project put ",
    "storage files list ",
    "backup files list ",
];
/// Time allowed for the response to `poweroff` to leave the machine.
const LINGER_TIME: Duration = Duration::from_millis(200);
const PUBLIC_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of buffered bytes at which sending starts, even though the response is incomplete.
const STREAM_BYTES: usize = API_RESPONSE_BYTES / 2;
/// A piped upload pauses while its command has this much to read.
const PIPE_BYTES: usize = 128 << 10;
/// How much of a document one step generates, so that ticks stay short.
const DOCUMENT_STEP_BYTES: usize = 2048;

/// Position in the session's framed output.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FrameState {
    Outside,
    Body,
    /// The next byte is the verdict.
    Verdict,
}

/// A response that the command writes to its pipe.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DownloadState {
    /// The command may still answer with an error.
    Awaited,
    /// The command's report is discarded.
    Started,
}

/// How the command ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WorkerOutcome {
    Verdict(Verdict),
    TimedOut,
    UploadStalled,
}

pub(super) struct ApiWorker {
    /// Whether the session is waiting for a command line.
    is_ready: bool,
    /// The command's deadline. It stays set until the request releases the worker.
    busy_until: Option<Instant>,
    line: ApiCommandLine,
    /// The number of bytes of the command line that the session has not read yet, including the line feed.
    unread: usize,
    /// The part of the uploaded file received so far. The command starts once the remaining `file_left` bytes have
    /// arrived.
    file: Vec<u8>,
    file_left: usize,
    /// Replaces `COMMAND_TIMEOUT` once the file is complete.
    file_timeout: Option<Duration>,
    /// The standard input of the command: the complete file, or what has arrived of a piped one.
    pub upload: Option<SharedPipe>,
    download: Option<DownloadState>,
    /// The path of a file that the command is to read.
    pub awaited_path: Option<Box<str>>,
    /// The content type and contents of the file at `awaited_path`. If the command succeeds, the file is sent instead
    /// of the command's output.
    attached: Option<(&'static str, VecDeque<u8>)>,
    /// The path of a file that is served without a command and without a token.
    pub public_path: Option<Box<str>>,
    /// The rest of a JSON document that is served without a command.
    document: Option<Box<dyn Iterator<Item = u8>>>,
    frame_state: FrameState,
    response: Box<Queue<u8, API_RESPONSE_BYTES>>,
    end: Option<WorkerOutcome>,
    caller: Caller,
    content_type: &'static str,
    /// The first hex digit of a byte in a binary response, kept until the second digit arrives.
    high_nibble: Option<u8>,
    /// Whether the shell session must be reset. Until then, the session cannot use this worker as its console.
    is_resetting: bool,
    /// The time at which the last request released this worker. It is cleared after `LINGER_TIME`.
    released: Option<Instant>,
    view: ConsoleView,
}

impl ApiWorker {
    pub(super) fn new() -> Self {
        Self {
            is_ready: false,
            busy_until: None,
            line: ApiCommandLine::new(),
            unread: 0,
            file: Vec::new(),
            file_left: 0,
            file_timeout: None,
            upload: None,
            download: None,
            awaited_path: None,
            attached: None,
            public_path: None,
            document: None,
            frame_state: FrameState::Outside,
            response: Box::default(),
            end: None,
            caller: Caller::read_only(Subject::Anonymous),
            content_type: JSON_CONTENT_TYPE,
            high_nibble: None,
            is_resetting: false,
            released: None,
            view: ConsoleView {
                name: "api",
                ..ConsoleView::default()
            },
        }
    }

    pub(super) const fn is_free(&self) -> bool {
        self.is_ready && self.busy_until.is_none() && !self.is_resetting
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.busy_until.is_some()
    }

    pub(super) fn start_command(
        &mut self,
        now: Instant,
        line: &ApiCommandLine,
        caller: Caller,
        content_type: &'static str,
    ) {
        self.content_type = content_type;
        self.high_nibble = None;
        self.is_ready = false;
        self.line.clone_from(line);
        self.busy_until = Some(now + self.timeout());
        self.unread = line.len() + 1;
        self.response.clear();
        self.end = None;
        self.caller = caller;
    }

    fn timeout(&self) -> Duration {
        let is_slow = SLOW_COMMANDS.iter().any(|it| self.line.starts_with(it));
        if is_slow && !self.is_receiving() {
            IMAGE_TIMEOUT
        } else {
            COMMAND_TIMEOUT
        }
    }

    /// Prepares to buffer or discard an upload of `length` bytes. Returns false if out of memory.
    pub(super) fn start_upload(
        &mut self,
        length: usize,
        is_buffered: bool,
        timeout: Option<Duration>,
    ) -> bool {
        self.file = Vec::new();
        self.file_timeout = timeout;
        let has_memory = !is_buffered || self.file.try_grow_exact(length).is_ok();
        self.file_left = if has_memory { length } else { 0 };
        has_memory
    }

    pub(super) const fn is_receiving(&self) -> bool {
        self.file_left > 0
    }

    /// Prepares an upload that the command reads while it arrives.
    pub(super) fn start_piped_upload(&mut self, length: usize, timeout: Duration) {
        self.file_left = length;
        self.file_timeout = Some(timeout);
        let pipe = self.upload.insert(SharedPipe::default());
        pipe.borrow_mut().has_input_ended = length == 0;
    }

    pub(super) fn start_download(&mut self) {
        self.download = Some(DownloadState::Awaited);
        self.upload = Some(SharedPipe::default());
    }

    pub(super) const fn is_downloading(&self) -> bool {
        self.download.is_some()
    }

    fn can_relay(&self) -> bool {
        let has_output = self
            .upload
            .as_ref()
            .is_some_and(|it| !it.borrow().output.is_empty());
        self.is_downloading() && has_output && self.end.is_none() && self.response.free_space() > 0
    }

    /// Moves a part of a download from the pipe to the response.
    pub(super) fn relay_download(&mut self, now: Instant) {
        let Some(pipe) = self.upload.clone().filter(|_| self.can_relay()) else {
            return;
        };
        self.begin_file_response();
        let mut pipe = pipe.borrow_mut();
        let count = self.response.push_partial(pipe.output.as_slices().0);
        pipe.output.drain(..count);
        self.busy_until = Some(now + COMMAND_TIMEOUT);
        pipe.notify();
    }

    fn begin_file_response(&mut self) {
        if self.download == Some(DownloadState::Awaited) {
            self.download = Some(DownloadState::Started);
            self.content_type = OCTET_STREAM;
            self.response.clear();
        }
    }

    const fn is_buffering(&self) -> bool {
        self.file_left > 0 && self.upload.is_none()
    }

    pub(super) fn can_receive(&self) -> bool {
        let pipe = self.upload.as_ref();
        pipe.is_none_or(|it| it.borrow().input.len() < PIPE_BYTES)
    }

    pub(super) fn receive_upload(&mut self, now: Instant, bytes: &[u8]) {
        self.busy_until = Some(now + COMMAND_TIMEOUT);
        let count = bytes.len().min(self.file_left);
        if self.file.capacity() > 0 {
            self.file.extend_from_slice(&bytes[..count]);
        }
        self.file_left -= count;
        if self.file_left == 0 {
            self.busy_until = Some(now + self.file_timeout.unwrap_or(self.timeout()));
        }
        if let Some(pipe) = &self.upload {
            let mut pipe = pipe.borrow_mut();
            pipe.input.extend(&bytes[..count]);
            pipe.has_input_ended = self.file_left == 0;
        } else if self.file_left == 0 && !self.file.is_empty() {
            let mut pipe = self.upload.insert(SharedPipe::default()).borrow_mut();
            pipe.input = core::mem::take(&mut self.file).into();
            pipe.has_input_ended = true;
        }
    }

    pub(super) fn attach_file(&mut self, content_type: &'static str, file: Vec<u8>) {
        self.awaited_path = None;
        self.attached = Some((content_type, file.into()));
    }

    pub(super) fn start_public_file(
        &mut self,
        now: Instant,
        path: &str,
        content_type: &'static str,
    ) {
        self.caller = Caller::read_only(Subject::Anonymous);
        self.public_path = Some(path.into());
        self.content_type = content_type;
        self.end = None;
        self.busy_until = Some(now + COMMAND_TIMEOUT);
    }

    pub(super) fn awaited_public_path(&self) -> Option<&str> {
        self.public_path.as_deref().filter(|_| self.end.is_none())
    }

    pub(super) fn on_public_file(&mut self, file: Option<&str>) {
        self.response
            .push_partial(file.unwrap_or_default().as_bytes());
        self.end = Some(WorkerOutcome::Verdict(
            file.map_or(Verdict::Unknown, |_| Verdict::Succeeded),
        ));
    }

    pub(super) fn start_document(
        &mut self,
        now: Instant,
        caller: Caller,
        document: Box<dyn Iterator<Item = u8>>,
    ) {
        self.caller = caller;
        self.document = Some(document);
        self.content_type = JSON_CONTENT_TYPE;
        self.end = None;
        self.busy_until = Some(now + COMMAND_TIMEOUT);
    }

    fn can_generate(&self) -> bool {
        self.document.is_some()
            && self.end.is_none()
            && self.response.free_space() >= DOCUMENT_STEP_BYTES
    }

    pub(super) fn generate_document(&mut self) {
        if self.can_generate()
            && let Some(document) = &mut self.document
        {
            let bytes = Vec::from_iter(document.take(DOCUMENT_STEP_BYTES));
            if self.response.push_partial(&bytes) < DOCUMENT_STEP_BYTES {
                self.end = Some(WorkerOutcome::Verdict(Verdict::Succeeded));
            }
        }
    }

    fn attachment(&self) -> Option<(&'static str, &[u8])> {
        let (content_type, file) = self.attached.as_ref()?;
        // The deque only shrinks from the front, so it stays contiguous.
        (self.end == Some(WorkerOutcome::Verdict(Verdict::Succeeded)))
            .then_some((*content_type, file.as_slices().0))
    }

    pub(super) const fn caller(&self) -> Caller {
        self.caller
    }

    pub(super) fn content_type(&self) -> &'static str {
        self.attachment().map_or(self.content_type, |it| it.0)
    }

    /// How the command ended; `None` while it is running.
    pub(super) const fn outcome(&self) -> Option<WorkerOutcome> {
        self.end
    }

    /// Whether enough is buffered to start sending before the command ends.
    pub(super) fn is_streaming(&self) -> bool {
        self.response.len() >= STREAM_BYTES
    }

    pub(super) fn response(&self) -> &[u8] {
        self.attachment()
            .map_or(self.response.front_slice(), |it| it.1)
    }

    /// Whether `response` returns all remaining bytes.
    pub(super) fn is_complete(&self) -> bool {
        self.attachment().is_some()
            || (self.end.is_some() && self.response.front_slice().len() == self.response.len())
    }

    pub(super) fn consume(&mut self, count: usize) {
        match (&mut self.attached, self.end) {
            (Some((_, file)), Some(WorkerOutcome::Verdict(Verdict::Succeeded))) => {
                drop(file.drain(..count.min(file.len())))
            }
            _ => self.response.skip(count),
        }
    }

    /// Ends the request; returns whether its command was still running.
    pub(super) fn end_request(&mut self, now: Instant) -> bool {
        let was_running = self.end.is_none();
        self.is_resetting |= was_running;
        self.busy_until = None;
        self.file = Vec::new();
        self.file_left = 0;
        self.upload = None;
        self.download = None;
        self.response.clear();
        self.awaited_path = None;
        self.attached = None;
        self.public_path = None;
        self.document = None;
        self.released = Some(now);
        was_running
    }

    pub(super) const fn is_resetting(&self) -> bool {
        self.is_resetting
    }

    /// Records that the shell session has been reset and is about to prompt for a line.
    pub(super) const fn on_reset(&mut self) {
        self.is_resetting = false;
        self.is_ready = false;
        self.unread = 0;
        self.frame_state = FrameState::Outside;
    }

    /// Returns whether the command has timed out, in which case `error` becomes its response.
    pub(super) fn on_time(&mut self, now: Instant, end: WorkerOutcome, error: &[u8]) -> bool {
        let has_lingered = |released| now >= released + LINGER_TIME;
        self.released = self.released.filter(|released| !has_lingered(*released));
        // It is the command that holds up this upload, not the client.
        if self.is_receiving() && !self.can_receive() {
            self.busy_until = Some(now + COMMAND_TIMEOUT);
        }
        let is_late = self.busy_until.is_some_and(|deadline| deadline <= now);
        if self.end.is_some() || !is_late {
            return false;
        }
        self.response.clear();
        self.response.push_partial(error);
        self.content_type = JSON_CONTENT_TYPE;
        self.end = Some(end);
        self.is_resetting = true;
        true
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.is_resetting
            || self.can_generate()
            || self.can_relay()
            || (self.is_busy() && self.unread > 0 && !self.is_buffering())
        {
            return Some(now);
        }
        if self.awaited_public_path().is_some() {
            return Some(now + PUBLIC_POLL_INTERVAL);
        }
        let linger_deadline = self.released.map(|released| released + LINGER_TIME);
        let timeout = self.busy_until.filter(|_| self.end.is_none());
        linger_deadline.into_iter().chain(timeout).min()
    }

    /// Decodes one hex digit of a binary response. Line breaks are ignored, and any other byte is error text.
    fn take_digit(&mut self, digit: u8) {
        let value = match digit {
            b'0'..=b'9' => digit - b'0',
            b'A'..=b'F' => digit - b'A' + 10,
            b'\r' | b'\n' => return,
            _ => {
                self.content_type = TEXT;
                self.response.push_partial(&[digit]);
                return;
            }
        };
        match self.high_nibble.take() {
            None => self.high_nibble = Some(value),
            Some(high_nibble) => {
                self.response.push_partial(&[high_nibble << 4 | value]);
            }
        }
    }

    fn take_output(&mut self, bytes: &[u8]) -> usize {
        let first = bytes.first().copied().unwrap_or_default();
        match self.frame_state {
            FrameState::Body if self.download == Some(DownloadState::Started) && first != ETX => {}
            FrameState::Body if self.content_type == OCTET_STREAM && first != ETX => {
                self.take_digit(first)
            }
            FrameState::Body => {
                let end = bytes.iter().position(|byte| *byte == ETX);
                let pushed = self
                    .response
                    .push_partial(&bytes[..end.unwrap_or(bytes.len())]);
                if Some(pushed) != end {
                    return pushed;
                }
                self.frame_state = FrameState::Verdict;
                return pushed + 1;
            }
            FrameState::Verdict => {
                let mut verdict = Verdict::from_digit(first).unwrap_or(Verdict::Failed);
                if verdict == Verdict::Succeeded {
                    // The file may be empty.
                    self.begin_file_response();
                } else if self.download == Some(DownloadState::Started) {
                    // Only a server error breaks off a response that has begun.
                    verdict = Verdict::Unavailable;
                }
                self.end = self.end.or(Some(WorkerOutcome::Verdict(verdict)));
                self.frame_state = FrameState::Outside;
            }
            FrameState::Outside if first == STX => self.frame_state = FrameState::Body,
            FrameState::Outside => self.is_ready |= first == ENQ,
        }
        1
    }
}

impl Console for ApiWorker {
    fn name(&self) -> &'static str {
        self.view.name
    }

    fn read(&mut self, buffer: &mut [u8]) -> usize {
        if self.is_buffering() {
            return 0;
        }
        let consumed = self.line.len() + 1 - self.unread.min(self.line.len() + 1);
        let rest = self.line.as_bytes()[consumed.min(self.line.len())..].iter();
        let rest = rest.chain(b"\n").take(self.unread);
        let count = buffer.len().min(self.unread);
        buffer
            .iter_mut()
            .zip(rest)
            .for_each(|(to, from)| *to = *from);
        self.unread -= count;
        self.view.received_bytes += count as u64;
        count
    }

    fn write_space(&self) -> usize {
        match self.frame_state {
            FrameState::Body => self.response.free_space(),
            FrameState::Outside | FrameState::Verdict => API_RESPONSE_BYTES,
        }
    }

    fn write(&mut self, bytes: &[u8]) -> usize {
        let mut taken = 0;
        while taken < bytes.len() && self.write_space() > 0 {
            taken += self.take_output(&bytes[taken..]);
        }
        self.view.sent_bytes += taken as u64;
        taken
    }

    /// Whether the last response has had time to be transmitted, which must happen before the machine stops.
    fn is_drained(&self) -> bool {
        !self.is_busy() && self.released.is_none()
    }

    fn columns(&self) -> Option<u16> {
        None
    }

    fn view(&self) -> ConsoleView {
        self.view
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::vec::Vec;

    /// The body and content type that a client receives for a binary response.
    fn decode_response(output: &[u8]) -> (Vec<u8>, &'static str) {
        let mut worker = ApiWorker::new();
        let caller = Caller::read_only(Subject::Anonymous);
        worker.start_command(
            Instant::ZERO,
            &ApiCommandLine::truncated("x"),
            caller,
            OCTET_STREAM,
        );
        assert_eq!(worker.write(output), output.len());
        assert!(worker.is_complete());
        (worker.response().to_vec(), worker.content_type())
    }

    #[test]
    fn a_download_has_only_the_file_and_breaks_off_after_an_error() {
        for (file, digit, verdict) in [
            ("", b'0', Verdict::Succeeded),
            ("a\x03b", b'0', Verdict::Succeeded),
            ("a", b'1', Verdict::Unavailable),
        ] {
            let mut worker = ApiWorker::new();
            worker.start_download();
            let pipe = worker.upload.clone().unwrap();
            pipe.borrow_mut().output.extend(file.bytes());
            worker.relay_download(Instant::ZERO);
            worker.write(&[STX, b'{', b'}', ETX, digit]);
            assert_eq!(worker.response(), file.as_bytes());
            assert_eq!(worker.outcome(), Some(WorkerOutcome::Verdict(verdict)));
        }
    }

    #[test]
    fn an_upload_times_out_only_while_it_waits_for_the_client() {
        let mut worker = ApiWorker::new();
        worker.start_piped_upload(PIPE_BYTES + 1, IMAGE_TIMEOUT);
        worker.receive_upload(Instant::ZERO, &alloc::vec![0; PIPE_BYTES]);
        let later = Instant::ZERO + COMMAND_TIMEOUT;
        assert!(!worker.on_time(later, WorkerOutcome::UploadStalled, b""));
        worker.upload.as_ref().unwrap().borrow_mut().input.clear();
        assert!(worker.on_time(later + COMMAND_TIMEOUT, WorkerOutcome::UploadStalled, b""));
    }

    #[test]
    fn digits_become_bytes_and_errors_stay_text() {
        let bytes = b"\x02001F\n8B0\n3FF\n\x030";
        let expected = std::vec![0x00, 0x1f, 0x8b, 0x03, 0xff];
        assert_eq!(decode_response(bytes), (expected, OCTET_STREAM));
        let error = b"error: no profile yet\n";
        let output = [&[STX], &error[..], &[ETX], b"1"].concat();
        assert_eq!(decode_response(&output), (error.to_vec(), TEXT));
    }
}
